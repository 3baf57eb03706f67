use super::*;
use crate::node::exit::{DAMAGED, UNAVAILABLE, USAGE};

fn open(path: &Path) -> Result<DataDir, Failure> {
    DataDir::open(path, "local", NodeId(1))
}

fn rewrite(path: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(path).expect("a file");
    assert!(text.contains(from), "{from:?} is not in {text:?}");
    fs::write(path, text.replace(from, to)).expect("written");
}

#[test]
fn a_directory_keeps_its_store_id_and_two_never_share_one() {
    let root = tempfile::tempdir().expect("a directory");
    let first = open(&root.path().join("a/b")).expect("created").store();
    assert_eq!(open(&root.path().join("a/b")).expect("opened again").store(), first);
    assert_ne!(open(&root.path().join("c")).expect("created").store(), first);
    assert_ne!(first, 0);
}

#[test]
fn another_node_or_cluster_is_rejected() {
    let root = tempfile::tempdir().expect("a directory");
    open(root.path()).expect("created");
    let error = DataDir::open(root.path(), "local", NodeId(2)).expect_err("n1's").to_string();
    assert!(error.contains("belongs to n1 of cluster \"local\", not to n2 of cluster \"local\""), "{error}");
    let error = DataDir::open(root.path(), "other", NodeId(1)).expect_err("of local");
    assert_eq!(error.code, USAGE);
    open(root.path()).expect("a rejection changes nothing");
}

#[test]
fn a_directory_is_used_by_one_process_at_a_time() {
    let root = tempfile::tempdir().expect("a directory");
    let held = open(root.path()).expect("created");
    assert_eq!(open(root.path()).expect_err("in use").code, UNAVAILABLE);
    drop(held);
    open(root.path()).expect("free again");
}

#[test]
fn the_directory_of_a_removed_node_is_emptied_and_rejected() {
    let root = tempfile::tempdir().expect("a directory");
    let data = open(root.path()).expect("created");
    fs::create_dir_all(root.path().join("log/old")).expect("created");
    fs::write(root.path().join("cluster-map"), "a map").expect("written");
    data.retire(Path::new("mapreduce")).expect("deleted");
    // A crash may leave something.
    fs::create_dir(root.path().join("snapshots")).expect("created");
    for _ in 0..2 {
        assert_eq!(open(root.path()).expect_err("removed").code, REMOVED);
        assert!(NODE_FILES.iter().all(|name| !root.path().join(name).exists()));
    }
    assert!(DataDir::owner(root.path()).expect("readable").is_some(), "the owner is still known");
}

#[test]
fn outdated_data_is_rejected_but_kept() {
    let root = tempfile::tempdir().expect("a directory");
    let data = open(root.path()).expect("created");
    fs::write(root.path().join("cluster-map"), "a map").expect("written");
    data.mark_outdated("recovered without n1").expect("written");
    drop(data);
    assert_eq!(open(root.path()).expect_err("outdated"), Failure::new(OUTDATED, "recovered without n1"));
    assert!(root.path().join("cluster-map").exists());
}

#[test]
fn a_directory_is_retired_even_if_no_file_can_be_written() {
    for (marker, code) in [(REMOVED_FILE, REMOVED), (OUTDATED_FILE, OUTDATED)] {
        let root = tempfile::tempdir().expect("a directory");
        let data = open(root.path()).expect("created");
        fs::write(root.path().join("cluster-map"), "a map").expect("written");
        // It stands in for a full disk, which would need root.
        fs::create_dir(root.path().join(temporary_name(marker))).expect("created");
        if code == REMOVED {
            data.retire(Path::new("")).expect("deleted");
        } else {
            data.mark_outdated("recovered without n1").expect("marked");
            drop(data);
        }
        assert_eq!(root.path().join("cluster-map").exists(), code == OUTDATED);
        let failure = open(root.path()).expect_err("it is rejected");
        assert!(failure.code == code && failure.message.contains("--join"), "{failure:?}");
    }
}

#[test]
fn a_removed_node_deletes_only_files_in_its_directory() {
    let root = tempfile::tempdir().expect("a directory");
    let outside = root.path().join("precious");
    fs::create_dir(&outside).expect("created");
    let absolute = outside.to_str().expect("UTF-8");
    for (number, work) in ["mapreduce", absolute, "../precious", "..", ""].iter().enumerate() {
        let dir = root.path().join(format!("node-{number}"));
        let data = open(&dir).expect("created");
        fs::create_dir(dir.join("mapreduce")).expect("created");
        data.retire(Path::new(work)).expect("deleted");
        assert_eq!(dir.join("mapreduce").exists(), *work != "mapreduce", "{work:?}");
        assert!(outside.exists() && dir.join(IDENTITY_FILE).exists(), "{work:?}");
    }
}

#[test]
fn files_without_an_identity_are_not_taken_over() {
    let root = tempfile::tempdir().expect("a directory");
    fs::write(root.path().join("thesis.tex"), "precious").expect("written");
    let error = open(root.path()).expect_err("not a data directory").to_string();
    assert!(error.contains("thesis.tex"), "{error}");
    assert!(!root.path().join(IDENTITY_FILE).exists());
}

#[test]
fn a_node_directory_without_identity_is_damaged() {
    for name in NODE_FILES {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir(root.path().join(name)).expect("created");
        let error = open(root.path()).expect_err("it belonged to a node");
        assert_eq!(error.code, DAMAGED);
        assert!(error.to_string().contains("identity.toml is damaged (missing); restore it"), "{error}");
    }
}

#[test]
fn an_interrupted_creation_is_repeated() {
    let root = tempfile::tempdir().expect("a directory");
    fs::write(root.path().join("identity.toml.tmp"), "form").expect("written");
    open(root.path()).expect("created");
}

#[test]
fn a_newer_format_is_not_reported_as_damage() {
    let root = tempfile::tempdir().expect("a directory");
    let file = root.path().join(IDENTITY_FILE);
    open(root.path()).expect("created");
    rewrite(&file, "node = 1", "node = 2");
    let error = open(root.path()).expect_err("damaged");
    assert_eq!(error.code, DAMAGED);
    assert!(error.to_string().contains("checksum"), "{error}");

    rewrite(&file, "format = 2", "format = 3\nfuture = true");
    let error = open(root.path()).expect_err("a newer format");
    assert!(error.code == USAGE && error.to_string().contains("has format 3"), "{error}");

    fs::write(&file, "").expect("written");
    assert_eq!(open(root.path()).expect_err("damaged").code, DAMAGED);
}

#[test]
fn a_joining_node_keeps_its_store_id() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().join("new");
    assert_eq!(DataDir::owner(&dir).expect("there is none"), None);
    let store = DataDir::begin_to_join(&dir).expect("a new directory");
    assert_eq!(DataDir::begin_to_join(&dir).expect("as after a crash"), store);
    // The node may also crash after it has written the map.
    fs::write(dir.join(MAP_FILE), "map").expect("written");
    assert_eq!(DataDir::begin_to_join(&dir).expect("the join continues"), store);
    assert_eq!(DataDir::open(&dir, "local", NodeId(7)).expect("it has a node id").store(), store);
    assert_eq!(DataDir::owner(&dir).expect("readable"), Some(("local".to_owned(), NodeId(7))));
    open(root.path()).expect_err("that holds another directory");
}

#[test]
fn files_that_are_not_text_are_damaged() {
    let root = tempfile::tempdir().expect("a directory");
    open(root.path()).expect("created");
    fs::write(root.path().join(IDENTITY_FILE), [0xff]).expect("written");
    assert_eq!(open(root.path()).expect_err("damaged").code, DAMAGED);
}

#[test]
fn a_removed_node_keeps_only_files_that_may_have_the_last_copy_of_a_write() {
    let root = tempfile::tempdir().expect("a directory");
    let data = DataDir::open(root.path(), "local", NodeId(1)).expect("a new directory");
    let folders = ["damaged-1", "diverged-2"].map(|name| root.path().join(SET_ASIDE).join(name));
    folders.iter().try_for_each(fs::create_dir_all).expect("created");
    data.retire(Path::new("")).expect("deleted");
    assert_eq!(folders.map(|folder| folder.exists()), [false, true]);
}

#[test]
fn newer_members_are_read_back_and_leave_no_file() {
    use crate::logic::divergence::NewerMembers;
    use crate::logic::ids::ShardId;
    use crate::logic::raft::lineage::LogSummary;
    use crate::logic::raft::membership::Membership;

    let root = tempfile::tempdir().expect("a directory");
    let files = RealFiles(root.path().into());
    let log = LogSummary { membership: Membership::of_voters([NodeId(2)]), ..LogSummary::default() };
    for newer_members in [NewerMembers::from([(ShardId(1), (NodeId(2), log))]), NewerMembers::new()] {
        files.write_newer_members(&newer_members).expect("written");
        assert_eq!(files.read_newer_members(), newer_members);
    }
    assert_eq!(fs::read_dir(root.path()).expect("readable").count(), 0);
}
