//! The steps of the operator. The cluster may refuse a call, or leave its outcome open, and the operator goes on.

use super::site::Site;
use super::survey::{self, Listed};
use super::{PATIENCE, Shared, eventually, losses, writes};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{MemberAddRequest, MemberAddResponse, MemberListResponse, MemberRequest};
use crate::logic::etcd::status::Status;
use crate::node::process::member::Bootstrap;
use crate::sim::faults::Fault;
use crate::sim::run::Broken;
use crate::sim::trace::{Kind, Who};

/// The operator adds no member to a list of this length.
const MOST_MEMBERS: usize = 5;

/// A port on which no member listens.
const CLOSED_PORT: u16 = 1;

pub(super) async fn step(shared: &Shared) -> Result<(), Broken> {
    let has = |kind| shared.kinds.contains(&kind);
    let drawn = shared.random.borrow_mut().u8(..20);
    match drawn {
        0..9 => change_members(shared).await,
        9..11 if has(Fault::Crash) || has(Fault::Power) => restart(shared).await,
        11 if has(Fault::Partition) => {
            if let Some(site) = shared.choose(shared.running()) {
                block(shared, site);
            }
        }
        12..14 => heal(shared),
        14..18 if has(Fault::Wipe) => losses::lose_one(shared).await,
        18.. if has(Fault::Wipe) => losses::lose_most(shared).await?,
        _ => {}
    }
    Ok(())
}

/// Lets a firewall refuse the connections of the other members to a site. Its own connections still work.
pub(super) fn block(shared: &Shared, site: &Site) {
    shared.watch.fault(Who::World, format!("the peer ports of {} are blocked", site.name));
    for other in shared.sites.iter().filter(|other| other.name != site.name) {
        shared.network.reject(&other.name, &site.name, true);
        shared.network.break_connections(&other.name, &site.name);
    }
}

/// Opens all firewalls, and starts the members that are down.
pub(super) fn heal(shared: &Shared) {
    shared.watch.note(Who::World, Kind::Heal, "all peer ports are open".to_owned());
    for site in &shared.sites {
        shared.sites.iter().for_each(|other| shared.network.reject(&other.name, &site.name, false));
        site.start();
    }
}

/// Restarts one member or all. One may also stay down.
pub(super) async fn restart(shared: &Shared) {
    let mut victims: Vec<&Site> = shared.running().collect();
    if shared.chance(0.7) {
        victims = Vec::from_iter(shared.choose(victims));
    }
    let loses_power =
        shared.kinds.contains(&Fault::Power) && (!shared.kinds.contains(&Fault::Crash) || shared.chance(0.5));
    for site in &victims {
        let what = if loses_power { "loses power" } else { "is killed" };
        shared.watch.fault(Who::World, format!("{} {what}", site.name));
        if loses_power { site.lose_power() } else { site.crash() }
    }
    if victims.len() > 1 || shared.chance(0.7) {
        for site in victims {
            shared.pause(500).await;
            site.start();
        }
    }
}

async fn change_members(shared: &Shared) {
    let Some(asked) = shared.choose(shared.running()) else { return };
    let Some(members) = survey::list(shared, asked).await else { return };
    let Some(any) = shared.choose(&members) else { return };
    let learner = shared.choose(members.iter().filter(|listed| listed.member.is_learner));
    let lost = shared.choose(members.iter().filter(|listed| !listed.site.is_in_service()));
    if let Some(learner) = learner
        && shared.chance(0.3)
    {
        change(shared, asked, Method::MemberPromote, learner, Vec::new()).await;
    } else if let Some(lost) = lost
        && shared.chance(0.5)
    {
        remove(shared, asked, lost).await;
    } else if members.len() < 3 || members.len() < MOST_MEMBERS && shared.chance(0.4) {
        add(shared, asked, &members).await;
    } else if shared.chance(0.5) {
        update(shared, asked, any).await;
    } else {
        remove(shared, asked, any).await;
    }
}

/// Records the outcome of a call, and returns whether it has succeeded.
fn report<A>(shared: &Shared, call: String, outcome: &Result<A, Status>) -> bool {
    match outcome {
        Ok(_) => shared.watch.note(Who::World, Kind::Call, format!("{call}: done")),
        Err(status) => shared.watch.note(Who::World, Kind::Failed, format!("{call}: {}", status.message)),
    }
    outcome.is_ok()
}

pub(super) async fn change(
    shared: &Shared,
    asked: &Site,
    method: Method,
    listed: &Listed<'_>,
    peer_urls: Vec<String>,
) -> bool {
    let call = format!("{} {} {peer_urls:?} at {}", method.name(), listed.site.name, asked.name);
    let request = MemberRequest { id: listed.member.id, peer_urls };
    report(shared, call, &shared.call::<MemberListResponse>(asked, method, &request, PATIENCE).await)
}

async fn add(shared: &Shared, asked: &Site, members: &[Listed<'_>]) {
    let Some(site) = shared.sites.iter().find(|site| site.is_spare()) else { return };
    if shared.kinds.contains(&Fault::Partition) && shared.chance(0.4) {
        block(shared, site);
    }
    add_site(shared, asked, members, site, shared.chance(0.3)).await;
}

/// Adds a member on a spare machine, and starts it.
pub(super) async fn add_site(
    shared: &Shared,
    asked: &Site,
    members: &[Listed<'_>],
    site: &Site,
    is_learner: bool,
) {
    install_members(site, members);
    let request = MemberAddRequest { peer_urls: site.peer_urls(), is_learner };
    let call = format!("MemberAdd {} (learner: {}) at {}", site.name, request.is_learner, asked.name);
    let outcome = shared.call::<MemberAddResponse>(asked, Method::MemberAdd, &request, PATIENCE).await;
    report(shared, call, &outcome);
    site.start();
}

/// Gives a site the flags with which it joins these members.
fn install_members(site: &Site, members: &[Listed<'_>]) {
    let others = members.iter().map(|listed| (listed.site.name.clone(), listed.member.peer_urls.clone()));
    let members = others.chain([(site.name.clone(), site.peer_urls())]).collect();
    site.install(Bootstrap { members, cluster_exists: true, ..Bootstrap::default() });
}

/// Moves a member to another port, which may be only its second URL.
pub(super) async fn update(shared: &Shared, asked: &Site, listed: &Listed<'_>) {
    let site = listed.site;
    // The flags of a member that has not started would have to change, too.
    if listed.member.name.is_empty() {
        return;
    }
    let port = site.ports.borrow().last().expect("a member has a port") + 1;
    let mut urls = vec![site.url(port)];
    if shared.chance(0.3) {
        urls.insert(0, site.url(CLOSED_PORT));
    }
    // If the outcome is open, the member must listen on both ports.
    if change(shared, asked, Method::MemberUpdate, listed, urls).await {
        site.ports.borrow_mut().clear();
    }
    site.ports.borrow_mut().push(port);
    site.crash();
    site.start();
}

async fn remove(shared: &Shared, asked: &Site, listed: &Listed<'_>) {
    if change(shared, asked, Method::MemberRemove, listed, Vec::new()).await {
        listed.site.retire();
    }
}

/// Ends all faults, and checks that each member that still has its data catches up.
pub(super) async fn repair(shared: &Shared) -> Result<(), Broken> {
    heal(shared);
    writes::audit(shared).await?;
    let all_are_ready = async || {
        let members = survey::list(shared, shared.choose(shared.running())?).await?;
        // A member that has not started may know only members that are gone.
        for listed in members.iter().filter(|it| it.site.is_in_service() && !it.member.name.is_empty()) {
            let site = listed.site;
            let is_known = |other: &Listed<'_>| other.site.name != site.name && site.can_find(other.site);
            // The same applies to a member whose first start was interrupted. The operator then updates its flags.
            if !site.has_map() && !members.iter().any(is_known) && members.len() > 1 {
                site.crash();
                install_members(site, &members);
            }
            site.start();
            survey::get(shared, site, "/readyz?exclude=non_learner").await?;
        }
        Some(())
    };
    eventually("a member is not ready", all_are_ready).await
}
