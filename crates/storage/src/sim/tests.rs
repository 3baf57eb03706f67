use super::*;

/// Returns a disk with a durable file of `length` zeros.
fn prepared(seed: u64, length: usize) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create("f").expect("a new file");
    disk.write("f", 0, &vec![0; length]).expect("enough space");
    disk.sync("f").expect("healthy");
    disk.sync_dir().expect("healthy");
    disk
}

fn content(disk: &SimDisk) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(disk.size("f").expect("exists")).expect("small")];
    disk.read("f", 0, &mut bytes).expect("long enough");
    bytes
}

#[test]
fn a_power_loss_keeps_any_subset_of_unsynced_sectors() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let disk = prepared(seed, 3 * SECTOR);
        disk.write("f", 0, &[1; 3 * SECTOR]).expect("enough space");
        disk.power_loss();
        let bytes = content(&disk);
        assert!(
            bytes.chunks(SECTOR).all(|piece| piece.iter().all(|byte| *byte == piece[0])),
            "sectors are written atomically"
        );
        seen.insert([bytes[0], bytes[SECTOR], bytes[2 * SECTOR]]);
    }
    assert_eq!(seen.len(), 8, "all subsets occur: {seen:?}");
}

#[test]
fn synced_data_survive_a_power_loss_and_unsynced_data_a_process_crash() {
    let disk = prepared(1, SECTOR);
    disk.write_durable("f", 0, &[1; 100]).expect("healthy");
    disk.power_loss();
    assert_eq!(content(&disk)[..100], [1; 100]);
    disk.write("f", 0, &[2; 100]).expect("enough space");
    disk.process_crash();
    assert_eq!(content(&disk)[..100], [2; 100]);
}

#[test]
fn a_durable_write_does_not_persist_earlier_writes() {
    let is_lost = |seed: &u64| {
        let disk = prepared(*seed, 2 * SECTOR);
        disk.write("f", 0, &[1; SECTOR]).expect("enough space");
        disk.write_durable("f", SECTOR as u64, &[2; SECTOR]).expect("healthy");
        disk.power_loss();
        assert_eq!(content(&disk)[SECTOR..], [2; SECTOR]);
        content(&disk)[0] == 0
    };
    assert!((10..40).contains(&(0..50).filter(is_lost).count()));
}

#[test]
fn after_a_failed_sync_the_cache_differs_from_the_device() {
    let mut lost = 0;
    for seed in 0..50 {
        let disk = prepared(seed, 2 * SECTOR);
        disk.fail_sync_in(0);
        disk.write_durable("f", 0, &[1; 2 * SECTOR]).expect_err("injected fault");
        disk.sync("f").expect("the pages are clean, so there is nothing to do");
        assert_eq!(content(&disk), [1; 2 * SECTOR]);
        disk.evict("f").expect("healthy");
        lost += u32::from(content(&disk) != [1; 2 * SECTOR]);
    }
    assert!(lost > 20, "{lost} of 50");
}

#[test]
fn names_are_lost_unless_the_directory_is_synced() {
    let kept = |sync: bool| {
        (0..50).filter(move |seed| {
            let disk = prepared(*seed, SECTOR);
            disk.rename("f", "g").expect("exists");
            if sync {
                disk.sync_dir().expect("healthy");
            }
            disk.power_loss();
            disk.list().expect("lists") == ["g"]
        })
    };
    assert_eq!(kept(true).count(), 50);
    assert!((10..40).contains(&kept(false).count()));
}

#[test]
fn calls_fail_after_a_stop_until_the_machine_restarts() {
    let disk = prepared(1, SECTOR);
    disk.stop_after(1);
    assert_eq!(disk.size("f").expect("the last call"), SECTOR as u64);
    disk.sync("f").expect_err("stopped");
    disk.list().expect_err("still stopped");
    disk.power_loss();
    disk.list().expect("restarted");
}

#[test]
fn the_same_seed_produces_the_same_faults() {
    let run = || {
        let disk = prepared(42, 20 * SECTOR);
        disk.write_durable("f", 0, &[1; SECTOR]).expect("healthy");
        disk.write("f", 0, &[2; 20 * SECTOR]).expect("enough space");
        disk.power_loss();
        content(&disk)
    };
    assert_eq!(run(), run());
}

#[test]
fn replaced_and_formatted_files_take_no_space() {
    let disk = SimDisk::new(1);
    for name in ["a", "b"] {
        disk.create(name).and_then(|()| disk.write(name, 0, &[1; 100])).expect("enough space");
    }
    disk.rename("a", "b").expect("it exists");
    assert_eq!(disk.used_bytes(), 100);
    disk.format();
    assert_eq!(disk.used_bytes(), 0);
}
