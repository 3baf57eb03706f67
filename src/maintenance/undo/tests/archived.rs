//! The model test of undo, with an archive as the source. The follower is stopped at times, so a compaction may leave a
//! hole.

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use actix_supervision::Registry;
use parking_lot::Mutex;

use super::*;
use crate::maintenance::archive::{Archive, Follower, Settings, Target};
use crate::maintenance::store::{Listed, Store};

#[derive(Default)]
struct Memory(Mutex<BTreeMap<String, Bytes>>);

impl Store for Memory {
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>> {
        let entry = |(file, content): (&String, &Bytes)| {
            let name = file.strip_prefix(directory)?.trim_start_matches('/');
            let (name, rest) = name.split_once('/').unwrap_or((name, ""));
            Some(Listed { name: name.to_owned(), bytes: rest.is_empty().then_some(content.len() as u64) })
        };
        Ok(self.0.lock().iter().filter_map(entry).collect())
    }

    fn read(&self, file: &str, offset: u64) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(Cursor::new(
            self.0.lock().get(file).ok_or(io::ErrorKind::NotFound)?.slice(offset as usize..),
        )))
    }

    fn write(&self, file: &str, content: &mut dyn Read, _: u64) -> io::Result<()> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        self.0.lock().insert(file.to_owned(), bytes.into());
        Ok(())
    }

    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()> {
        self.0.lock().entry(file.to_owned()).or_insert_with(|| Bytes::copy_from_slice(content));
        Ok(())
    }

    fn delete(&self, file: &str) -> io::Result<()> {
        self.0.lock().remove(file);
        Ok(())
    }

    fn locate(&self, file: &str) -> String {
        file.to_owned()
    }

    fn simulated_delay(&self) -> Option<Duration> {
        Some(Duration::from_millis(1))
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    /// Each act comes with a flag for whether a follower runs during it. Without a hole, the result must match the
    /// model. With a hole, no key may be written wrongly, and the plan must report what it cannot revert.
    #[test]
    fn an_undo_from_an_archive_gives_the_state_of_the_model(
        acts in prop::collection::vec(
            (prop_oneof![5 => act(), 1 => (1..8u8).prop_map(Act::Compact)], prop::bool::weighted(0.65)),
            1..16,
        ),
        late in prop::collection::vec(act().prop_filter("a write", |act| !matches!(act, Act::Compact(_))), 0..3),
        since in 0..8usize,
        naming in prop_oneof![
            4 => Just(Naming::Time),
            1 => Just(Naming::Open),
            2 => (0..4usize).prop_map(Naming::Last),
        ],
        (patterns, selected) in prop::sample::select(PATTERNS.to_vec()),
        length in prop::option::weighted(0.6, 0..4usize),
        by in prop::option::of(0..2usize),
        shards in prop::sample::select(vec![1, 3]),
    ) {
        simulate(async || {
            let mut options = ClusterOptions::new(1, 1);
            options.config.cluster.shards = shards;
            let cluster = Cluster::start(options);
            let mut clients = Vec::new();
            for user in USERS {
                clients.push(cluster.client(user, |_| {}).await.expect("a client"));
            }
            sleep(Duration::from_secs(5)).await;
            let start = tokio::time::Instant::now();
            let time_of = |act: usize| (act as u64 + 1) * ACT_MS;
            let until_ms = |ms: u64| tokio::time::sleep_until(start + Duration::from_millis(ms - 1000));
            cluster.machine(cluster.nodes()[0]).set_wall_clock(Duration::from_secs(1));
            let store: Arc<dyn Store> = Arc::new(Memory::default());
            let follow = || {
                let settings = Settings { interval: Duration::from_secs(1), keep_for: None };
                let (follower, tree) = Follower::new(clients[0].clone(), store.clone(), settings, |_| {});
                (follower, tree.start_in(&Registry::new(0)))
            };
            let mut follower = Some(follow());
            let mut model = Model::default();
            for (number, (act, is_followed)) in acts.iter().enumerate() {
                until_ms(time_of(number) - 3000).await;
                if *is_followed {
                    follower.get_or_insert_with(follow);
                } else if let Some((follower, _tree)) = follower.take() {
                    follower.stop();
                    follower.ended().await.expect("it stops");
                }
                until_ms(time_of(number)).await;
                model.begin(number);
                perform(&clients, act).await;
                model.apply(number, act);
            }
            let now = acts.len();
            until_ms(time_of(now)).await;
            model.begin(now);
            let may_have_hole = acts.iter().any(|(act, is_followed)| matches!(act, Act::Compact(_)) && !is_followed);

            let line = Archive::open(&store, None).and_then(|it| it.choose(&Target::Latest)).expect("it has a line");
            let mut archived = Archived::open(&clients[0], line).await.expect("it is of this cluster");
            let until = length.map(|length| since + length);
            let mut selection = selection_of(time_of(since), until.map(time_of), by, patterns);
            let (mut since, mut until, mut by, mut selected) = (since, until, by, selected.to_vec());
            match naming {
                Naming::Open => (selection.request.since_ms, since) = (None, 0),
                Naming::Last(key) => {
                    let of_key = Selection { patterns: vec![pattern(&KEYS[key])], ..Selection::default() };
                    let Some(last) = archived.last_change(&clients[0], &of_key).await.expect("it is read") else {
                        return assert!(may_have_hole || model.changes[key].is_empty());
                    };
                    selection = last;
                    (since, until, by, selected) = (model.last_effect(key).0, None, None, vec![key]);
                }
                Naming::Time | Naming::Revisions => {}
            }
            let mut plan = match archived.plan_from_files(&clients[0], &selection, &|_| {}).await {
                Err(UndoError::Holes(_)) if may_have_hole => return,
                planned => planned.expect("the archive has all changes"),
            };
            assert!(may_have_hole || (plan.gaps.is_empty() && plan.unproven == 0), "a false alarm: {:?}", plan.gaps);
            let mut unproven = Vec::new();
            let mut steps = plan.steps.items().expect("they are read");
            while let Some(step) = steps.next().expect("it is read") {
                unproven.extend((step.action == Action::Keep(Kept::Unproven)).then_some(step.key));
            }

            let is_selected = |key, act, user| {
                let is_in_time = act >= since && until.is_none_or(|until| act <= until);
                selected.contains(&key) && is_in_time && by.is_none_or(|by| by == user)
            };
            let mut allowed = Vec::from_iter((0..KEYS.len()).map(|key| {
                let undone = model.undone(key, now, |act, user| is_selected(key, act, user));
                let last = model.changes[key].last();
                let must_stay = !last.is_some_and(|(act, user, _)| user.is_some_and(|it| is_selected(key, *act, it)));
                if must_stay || unproven.iter().any(|unproven| unproven == KEYS[key]) {
                    Some(vec![model.state(key)])
                } else if !plan.gaps.is_empty() {
                    // The plan has said that it may take back only a part.
                    None
                } else if may_have_hole && matches!(naming, Naming::Last(_)) {
                    Some(vec![undone, model.state(key)])
                } else {
                    Some(vec![undone])
                }
            }));
            let mut writer = Writer::prepare(&clients[0], &mut plan).await.expect("it is allowed");
            let planned_changes = model.changes.clone().map(|changes| changes.len());
            for act in &late {
                perform(&clients, act).await;
                model.apply(now, act);
            }
            for key in (0..KEYS.len()).filter(|key| model.changes[*key].len() > planned_changes[*key]) {
                allowed[key] = Some(vec![model.state(key)]);
            }
            writer.run(&mut plan, &|_| {}).await.expect("it is written");

            for (key, allowed) in KEYS.into_iter().zip(allowed) {
                let found = state_of(&clients[0], key, now).await;
                let is_found = |state: &Option<State>| state.map(State::as_read) == found;
                assert!(allowed.as_ref().is_none_or(|it| it.iter().any(is_found)), "{key}: {found:?} {allowed:?}");
            }
        });
    }
}
