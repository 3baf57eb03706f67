//! More damage than three nodes can heal. They must stop or raise an alarm, and keep their files.

use tokio::time::sleep;

use super::harm::Harm;
use super::{Damage, NOTICED, SECOND};
use crate::logic::ids::NodeId;
use crate::logic::integrity::Alarm;
use crate::sim::run::Broken;
use crate::sim::trace::Who;

const KEEPS: &str = "no file is given up without a majority";

impl Damage {
    pub(super) async fn damage_beyond_repair(&self) -> Result<(), Broken> {
        let mut nodes = [1, 2, 3].map(NodeId);
        self.random.borrow_mut().shuffle(&mut nodes);
        self.write_everywhere("first").await?;
        sleep(2 * SECOND).await;
        if self.draw(3) == 0 { self.damage_majority(nodes).await } else { self.roll_back_unseen(nodes).await }
    }

    async fn accepts_writes(&self) -> bool {
        let client = self.cluster.client_with_deadline("probe", 3 * SECOND).await;
        client.put("probe", "").await.is_ok()
    }

    async fn damage_majority(&self, [one, other, _]: [NodeId; 3]) -> Result<(), Broken> {
        let cluster = &self.cluster;
        cluster.crash(one);
        cluster.crash(other);
        let intact = cluster.machine(one).copy_volume();
        self.harm(one, self.choose([Harm::CutFile, Harm::DeleteFile]).expect("there are two"), false);
        self.harm(other, self.choose([Harm::DeleteMap, Harm::Empty]).expect("there are two"), false);
        let damaged = cluster.machine(one).copy_volume();
        cluster.start_node(one);
        cluster.start_node(other);
        sleep(5 * SECOND).await;
        if self.accepts_writes().await {
            return Err((NOTICED, format!("a put succeeds although {one} and {other} are damaged")));
        }
        if !self.catalog().heals.is_empty() || cluster.machine(one).copy_volume() != damaged {
            return Err((KEEPS, format!("{one} or {other} has changed its files")));
        }
        // With the files of one node back, the other one heals.
        cluster.crash(one);
        cluster.machine(one).restore_volume(&intact);
        cluster.start_node(one);
        let has_healed = || {
            let integrity = cluster.router(other).map(|router| router.integrity());
            integrity.is_some_and(|integrity| integrity.heals == 1 && integrity.healing.is_none())
        };
        self.eventually(super::HEALS, &format!("{other} has not healed"), has_healed).await
    }

    /// Only `witness` and `restored` get some writes. Then `restored` loses them, and goes on with `absent`.
    async fn roll_back_unseen(&self, [witness, restored, absent]: [NodeId; 3]) -> Result<(), Broken> {
        let cluster = &self.cluster;
        cluster.crash_all();
        let volume = cluster.machine(restored).copy_volume();
        cluster.start_node(witness);
        cluster.start_node(restored);
        self.write_everywhere("lost").await?;
        cluster.crash_all();
        cluster.watch().fault(Who::Node(restored), "its volume is rolled back".to_owned());
        cluster.machine(restored).restore_volume(&volume);
        // Each round has a new term, so that the logs contradict each other in different ways.
        for _ in 0..=self.draw(2) {
            self.restart(restored);
            self.restart(absent);
            self.write_everywhere("other").await?;
        }
        let is_tied = self.draw(3) == 0;
        if is_tied {
            cluster.crash(restored);
        }
        cluster.start_node(witness);
        sleep(8 * SECOND).await;

        let catalog = self.catalog();
        if let Some(node) = catalog.heals.keys().find(|node| is_tied || !catalog.diverged.contains_key(node))
        {
            return Err((KEEPS, format!("{node} has healed, and its files may be deleted")));
        }
        if !self.accepts_writes().await {
            return Ok(());
        }
        if is_tied || !self.alarms().contains(&Alarm::Corrupt) {
            return Err((
                NOTICED,
                format!("a put succeeds although {witness} has writes that {absent} lacks"),
            ));
        }
        let has_healed = || self.catalog().diverged.contains_key(&witness);
        self.eventually(super::HEALS, &format!("{witness} has not healed"), has_healed).await?;
        sleep(SECOND).await;
        for node in cluster.nodes() {
            self.restart(node);
        }
        self.eventually(NOTICED, "restarts have ended the alarm", || self.alarms().contains(&Alarm::Corrupt))
            .await?;
        self.clear_alarms().await
    }
}
