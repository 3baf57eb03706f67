use super::*;

mod year;

const HOUR: u64 = 3600;

/// A model of a cluster with scheduled backups. It knows the ground truth that the rules have to infer.
struct World {
    entries: Vec<Entry>,
    taking: Taking,
    totals: Totals,
    /// The clock that names the files.
    date: u64,
    next_store: u64,
    /// A counter that is incremented whenever data is lost.
    era: u64,
    /// The era in which the cluster was founded.
    founded: u64,
    /// The number of keys in the last backup, and whether the cluster has been empty since.
    saved_keys: u64,
    was_emptied: bool,
    /// The era of each backup, and its position among all.
    truth: BTreeMap<String, (u64, usize)>,
    damaged: Vec<&'static str>,
    /// The older backups that were read back, in order.
    read: Vec<String>,
    /// The spared backups for which a run has announced that the next fall will release them.
    announced: BTreeSet<String>,
    /// The formerly spared backups whose deletion a run has reported.
    released: BTreeSet<String>,
}

impl World {
    fn new() -> World {
        let mut world = World {
            entries: Vec::new(),
            taking: Taking::default(),
            totals: Totals::default(),
            date: 1000 * HOUR,
            next_store: 0,
            era: 0,
            founded: 0,
            saved_keys: 0,
            was_emptied: false,
            truth: BTreeMap::new(),
            damaged: Vec::new(),
            read: Vec::new(),
            announced: BTreeSet::new(),
            released: BTreeSet::new(),
        };
        world.found();
        world
    }

    fn new_store(&mut self) -> u64 {
        self.next_store += 1;
        self.next_store
    }

    fn found(&mut self) {
        let identity = Identity { id: self.new_store(), source: None };
        let stores = (0..3).map(|_| self.new_store()).collect();
        self.taking.origin = Origin { identity: identity.clone(), stores, ..Origin::default() };
        self.totals = Totals {
            cluster: "db".to_owned(),
            identity,
            revisions: vec![0],
            oldest_keys: vec![None],
            ..Totals::default()
        };
        self.era += 1;
        self.founded = self.era;
        self.saved_keys = 0;
    }

    fn set_keys(&mut self, keys: u64) {
        self.totals.keys = keys;
        self.totals.permanent_keys = keys;
        self.was_emptied |= keys == 0;
        self.totals.revisions[0] += 1;
        let oldest = self.totals.oldest_keys[0].unwrap_or(self.totals.revisions[0]);
        self.totals.oldest_keys[0] = (keys > 0).then_some(oldest);
    }

    fn replace_node(&mut self) {
        self.taking.origin.stores.pop_first();
        let store = self.new_store();
        self.taking.origin.stores.insert(store);
    }

    fn add(&mut self, has_label: bool) -> String {
        self.date += HOUR;
        // Backups of earlier releases do not show whether a key survived, so losing half counts as losing all.
        let keys = self.totals.permanent_keys;
        if self.saved_keys > 0 && keys <= self.saved_keys / 2 && (self.was_emptied || !has_label) {
            self.era += 1;
        }
        self.saved_keys = keys;
        self.was_emptied = false;
        let name = format!("b{}", self.truth.len());
        self.truth.insert(name.clone(), (self.era, self.truth.len()));
        let label = has_label.then(|| label(&self.entries, &self.taking, &self.totals, self.date));
        let totals = Totals { oldest_keys: Vec::new(), ..self.totals.clone() };
        self.entries.push(Entry { name: name.clone(), date: self.date, totals, label });
        name
    }

    /// Takes a backup, and returns the names of those that it deletes.
    fn back_up(&mut self, keep: usize) -> Vec<String> {
        self.add(true);
        let is_intact = |entry: &Entry| {
            self.read.push(entry.name.clone());
            !self.damaged.contains(&entry.name.as_str())
        };
        let Pruning { surplus, risen, released, .. } =
            prune(&self.entries, self.entries.last().expect("it was added"), keep, is_intact);
        self.announced.extend(risen.iter().flat_map(Fall::spared).map(|entry| entry.name.clone()));
        self.released.extend(released.iter().map(|entry| entry.name.clone()));
        let deleted: Vec<String> = surplus.iter().map(|entry| entry.name.clone()).collect();
        self.entries.retain(|entry| !deleted.contains(&entry.name));
        deleted
    }

    /// Takes a backup with each of these numbers of keys.
    fn back_up_with(&mut self, keep: usize, counts: &[u64]) {
        for keys in counts {
            self.set_keys(*keys);
            self.back_up(keep);
        }
    }

    /// Returns the number of keys in each backup.
    fn counts(&self) -> Vec<u64> {
        self.entries.iter().map(|entry| entry.totals.keys).collect()
    }

    fn spared(&self) -> Vec<&str> {
        all_falls(&self.entries).iter().flat_map(Fall::spared).map(|entry| entry.name.as_str()).collect()
    }

    fn candidates(&self) -> Vec<&str> {
        candidates(&self.entries).iter().map(|entry| entry.name.as_str()).collect()
    }
}

#[test]
fn a_cluster_that_is_founded_again_keeps_the_earlier_backups() {
    let mut world = World::new();
    world.set_keys(100);
    world.back_up(2);
    assert_eq!(world.candidates(), ["b0"]);
    world.found();
    // The new cluster soon has more keys and a higher revision than the first.
    (0..5).for_each(|_| world.set_keys(200));
    let deleted: Vec<String> = (0..4).flat_map(|_| world.back_up(2)).collect();
    assert_eq!(deleted, ["b1", "b2"]);
    assert_eq!(world.candidates(), ["b0", "b4"]);
}

#[test]
fn a_cluster_that_has_lost_its_keys_keeps_the_earlier_backups_when_it_gets_new_ones() {
    let mut world = World::new();
    world.set_keys(100);
    world.back_up(1);
    world.set_keys(0);
    // A lock is taken again at once.
    world.totals.keys = 1;
    assert!(world.back_up(1).is_empty());
    assert_eq!(world.candidates(), ["b0", "b1"]);
    world.set_keys(5);
    assert_eq!([world.back_up(1), world.back_up(1)], [["b1"], ["b2"]]);
    assert_eq!(world.candidates(), ["b0", "b3"]);
}

#[test]
fn only_the_loss_of_all_keys_makes_the_latest_backup_a_choice() {
    for (steps, candidates) in [([0, 1], 2), ([1, 1], 1), ([0, 90], 1)] {
        let mut world = World::new();
        world.back_up_with(1, &[100]);
        steps.into_iter().for_each(|keys| world.set_keys(keys));
        assert_eq!(world.back_up(1).is_empty(), steps[1] == 1, "{steps:?}");
        assert_eq!(world.candidates().len(), candidates, "{steps:?}");
    }
}

#[test]
fn the_backups_before_a_fall_are_spared() {
    let cases: [(&str, usize, &[u64], &[u64]); 10] = [
        ("one key survives", 1, &[1000, 1000, 1, 1, 1], &[1000, 1]),
        ("less than half is lost", 1, &[1000, 501, 501], &[501]),
        ("a small fall follows", 1, &[1000, 3, 1, 1], &[1000, 3, 1]),
        ("programs write keys again", 1, &[1000, 1, 400, 1, 2000, 2000], &[1000, 400, 2000]),
        ("a comparable fall follows", 1, &[1000, 1, 501, 1, 1], &[501, 1]),
        ("a backup runs during the loss", 2, &[1000, 600, 10, 10, 10], &[1000, 600, 10, 10]),
        ("a slow loss", 3, &[1000, 800, 600, 400, 400, 400], &[1000, 600, 400, 400, 400]),
        ("a loss that is slower than the backups last", 1, &[1000, 800, 600, 400, 300], &[600, 300]),
        ("a queue", 1, &[90, 0, 100, 0, 80, 0, 70, 0], &[70, 0]),
        ("an empty cluster", 1, &[0, 0, 0], &[0]),
    ];
    for (case, keep, counts, kept) in cases {
        let mut world = World::new();
        world.back_up_with(keep, counts);
        assert_eq!(world.counts(), kept, "{case}");
    }
}

#[test]
fn a_fall_is_over_once_the_number_has_risen_above_half_of_its_peak() {
    let mut world = World::new();
    world.back_up_with(1, &[1000]);
    for (keys, sequel) in [(400, Sequel::Low), (500, Sequel::Low), (501, Sequel::Risen), (400, Sequel::Risen)]
    {
        world.back_up_with(1, &[keys]);
        assert_eq!(Vec::from_iter(all_falls(&world.entries).iter().map(|fall| fall.sequel)), [sequel]);
        assert_eq!(std::mem::take(&mut world.announced).contains("b0"), keys == 501, "{keys}");
    }
}

#[test]
fn a_spared_backup_is_read_back_only_when_it_replaces_one_from_before_its_fall() {
    let mut world = World::new();
    world.back_up_with(2, &[1000, 1000, 1000]);
    assert!(world.read.is_empty());
    world.back_up_with(2, &[1, 1, 1, 1, 2000, 2000]);
    assert_eq!(world.read, ["b2"]);
}

#[test]
fn a_damaged_backup_replaces_none_from_before_its_fall() {
    let mut world = World::new();
    world.damaged = vec!["b2", "b3"];
    world.back_up_with(4, &[1000, 1000, 1000, 1000, 1]);
    // No remaining backup has a key count that shows the fall.
    world.back_up_with(1, &[2000, 2000, 2000]);
    assert_eq!(Vec::from_iter(world.entries.iter().map(|entry| &entry.name)), ["b1", "b2", "b3", "b7"]);
    world.entries.retain(|entry| !world.damaged.contains(&entry.name.as_str()));
    world.back_up_with(1, &[2000, 2000]);
    assert_eq!((world.spared(), world.counts()), (vec!["b1"], vec![1000, 2000]));
}

#[test]
fn a_damaged_backup_does_not_let_its_fall_replace_an_earlier_one() {
    let mut world = World::new();
    world.damaged = vec!["b2"];
    world.back_up_with(1, &[1000, 1, 600, 1, 1]);
    assert_eq!(world.counts(), [1000, 600, 1]);
}

#[test]
fn a_fall_is_found_among_the_labels_of_0_7_0_and_outlasts_later_ones() {
    let mut world = World::new();
    let add_as_0_7_0 = |world: &mut World, keys| {
        world.set_keys(keys);
        world.add(true);
        let label = world.entries.last_mut().and_then(|entry| entry.label.as_mut()).expect("it has one");
        (label.origin, label.peak, label.falls) = Default::default();
    };
    [1000, 1000, 1].into_iter().for_each(|keys| add_as_0_7_0(&mut world, keys));
    assert_eq!((world.spared(), world.candidates()), (vec!["b1"], vec!["b2"]));
    world.back_up_with(1, &[1, 0]);
    add_as_0_7_0(&mut world, 2000);
    world.back_up_with(1, &[2000, 2000]);
    assert_eq!(world.counts(), [1000, 1, 2000]);
}

#[test]
fn a_backup_without_a_trailer_does_not_feign_a_fall_of_the_permanent_keys() {
    let mut world = World::new();
    world.set_keys(100);
    world.add(false);
    world.totals.permanent_keys = 10;
    assert_eq!(world.back_up(1), ["b0"]);
}

#[test]
fn a_stale_backup_that_is_behind_replaces_nothing_newer_and_begins_no_series() {
    let mut world = World::new();
    world.back_up_with(1, &[100, 100]);
    world.taking.is_stale = true;
    world.totals.revisions[0] -= 1;
    (world.totals.keys, world.totals.permanent_keys) = (1, 1);
    assert_eq!([world.back_up(1), world.back_up(1)], [vec![], vec!["b2"]]);
    assert_eq!((world.candidates(), world.spared()), (vec!["b1"], vec![]));
    world.totals.revisions[0] -= 1;
    assert!(world.back_up(1).is_empty());
    world.totals.revisions[0] += 2;
    world.set_keys(100);
    assert_eq!(world.back_up(1), ["b3", "b4", "b1"]);
}

#[test]
fn a_recovery_or_a_rollback_begins_a_series() {
    let mut world = World::new();
    (0..5).for_each(|_| world.set_keys(100));
    world.back_up(1);
    world.totals.revisions[0] -= 1;
    assert!(world.back_up(1).is_empty());
    world.totals.identity = world.totals.identity.recovered(world.date, Vec::new());
    world.taking.origin.identity = world.totals.identity.clone();
    assert!(world.back_up(1).is_empty());
    assert_eq!(world.back_up(1), ["b2"]);
}

#[test]
fn backups_without_a_label_are_adopted_only_by_their_cluster() {
    for is_founded_again in [false, true] {
        let mut world = World::new();
        world.set_keys(100);
        world.add(false);
        world.add(false);
        assert_eq!(world.candidates(), ["b1"]);
        if is_founded_again {
            world.found();
            world.set_keys(100);
        }
        let deleted = world.back_up(2);
        if is_founded_again {
            assert_eq!((deleted.len(), world.candidates()), (0, vec!["b1", "b2"]));
        } else {
            assert_eq!((deleted, world.candidates()), (vec!["b0".to_owned()], vec!["b2"]));
        }
    }
}

#[test]
fn a_backup_without_an_id_belongs_to_the_cluster_that_has_one_of_its_directories() {
    for (has_label, replaced, candidates) in [(true, 2, 1), (true, 3, 2), (false, 0, 2)] {
        let mut world = World::new();
        world.set_keys(100);
        world.add(has_label);
        world.entries[0].totals.identity = Identity::default();
        (0..replaced).for_each(|_| world.replace_node());
        world.back_up(1);
        assert_eq!(world.candidates().len(), candidates, "{has_label} {replaced}");
    }
}

#[test]
fn a_new_cluster_does_not_hide_keys_that_all_had_a_time_to_live() {
    let mut world = World::new();
    world.totals.keys = 100;
    world.back_up(1);
    world.found();
    world.back_up(1);
    assert_eq!(world.candidates(), ["b0", "b1"]);
}

#[test]
fn an_empty_backup_of_an_earlier_release_is_not_simply_the_latest() {
    let mut world = World::new();
    world.add(false);
    world.set_keys(100);
    world.add(false);
    assert_eq!(world.candidates(), ["b1"]);
    world.found();
    world.add(false);
    assert_eq!(world.candidates(), ["b1", "b2"]);
}

#[test]
fn a_clock_that_is_set_back_changes_no_order() {
    let mut world = World::new();
    world.set_keys(1);
    world.back_up(2);
    world.date -= 100 * HOUR;
    world.back_up(2);
    assert_eq!(world.back_up(2), ["b0"]);
    assert_eq!(world.candidates(), ["b2"]);
}

#[test]
fn two_commands_at_the_same_time_choose_one_series() {
    let world = World::new();
    let [first, second] = [1, 2].map(|date| label(&[], &world.taking, &world.totals, date));
    assert_eq!(first.series, second.series);
}

#[test]
fn whatever_happens_only_replaced_backups_are_deleted_and_the_latest_is_never_a_guess() {
    for seed in 0..2000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new();
        let keep = random.usize(1..4);
        let upgrade = random.usize(..20);
        for step in 0..60 {
            match random.u8(..12) {
                0 => world.found(),
                1 => world.set_keys(0),
                2 => world.replace_node(),
                3..=6 => world.set_keys(random.u64(1..100)),
                _ if step < upgrade => drop(world.add(false)),
                _ => {
                    let deleted = world.back_up(keep);
                    let era_of = |name: &String| world.truth[name].0;
                    assert!(deleted.iter().all(|name| era_of(name) >= world.founded), "seed {seed}");
                    let own: Vec<_> =
                        world.entries.iter().filter(|it| era_of(&it.name) == world.era).collect();
                    let (older, newest) = own.split_at(own.len().saturating_sub(keep));
                    let spared = world.spared();
                    assert!(older.iter().all(|entry| spared.contains(&entry.name.as_str())), "seed {seed}");
                    let oldest = world.truth[&newest[0].name].1;
                    assert!(deleted.iter().all(|name| world.truth[name].1 < oldest), "seed {seed}");
                    assert!(world.entries.len() >= keep || deleted.is_empty(), "seed {seed}");
                    let has_other_data = |it: &Entry| era_of(&it.name) != world.era && it.totals.keys > 0;
                    let candidates = world.candidates();
                    assert_eq!(candidates.len() > 1, world.entries.iter().any(has_other_data), "seed {seed}");
                    assert_eq!(
                        candidates.last(),
                        own.last().map(|it| it.name.as_str()).as_ref(),
                        "seed {seed}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_backup_comes_after_those_that_could_not_be_read_when_it_was_taken() {
    let mut world = World::new();
    world.set_keys(100);
    (0..3).for_each(|_| drop(world.back_up(9)));
    let unreadable = world.entries.split_off(1);
    world.taking.has_unreadable = true;
    world.back_up(9);
    world.entries.extend(unreadable);
    assert_eq!(world.candidates(), ["b3"]);
}

#[test]
fn a_backup_that_was_compared_with_no_other_does_not_hide_a_loss() {
    for has_label in [true, false] {
        let mut world = World::new();
        world.set_keys(100);
        world.back_up(1);
        let unreadable = std::mem::take(&mut world.entries);
        world.set_keys(0);
        world.taking.has_unreadable = true;
        world.add(has_label);
        world.entries.extend(unreadable);
        world.taking.has_unreadable = false;
        let deleted: Vec<String> = (0..3).flat_map(|_| world.back_up(1)).collect();
        assert!(!deleted.contains(&"b0".to_owned()) && world.candidates().contains(&"b0"), "{deleted:?}");
    }
}

#[test]
fn the_next_backup_adopts_one_that_was_taken_without_a_listing() {
    let mut world = World::new();
    world.set_keys(100);
    world.back_up(1);
    world.add(false);
    assert_eq!(world.back_up(1), ["b0", "b1"]);
}
