//! Archives, which workers unpack.

use std::fs;
use std::io::Write;

use quorate::internal::logic::mapreduce::shipped::{MAX_BYTES, MAX_FILES};
use tar::EntryType::{self, Directory, GNULongName, Link, Regular, Symlink};

use super::{HadoopShell, everywhere};

/// Returns the header of an entry of tar. It does not check the names.
fn header(kind: EntryType, name: &str, mode: u32, size: u64, target: &str) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_mtime(1000);
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn file(name: &str, mode: u32, text: &str) -> Vec<u8> {
    let mut bytes = [&header(Regular, name, mode, text.len() as u64, ""), text.as_bytes()].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

fn link(kind: EntryType, name: &str, target: &str) -> Vec<u8> {
    header(kind, name, 0o777, 0, target)
}

fn gzip(entries: &[Vec<u8>]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    entries.iter().chain([&vec![0; 1024]]).for_each(|entry| encoder.write_all(entry).expect("in memory"));
    encoder.finish().expect("in memory")
}

/// Returns a zip file with a link and a file.
fn zip(link: &str, target: &str, name: &str) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default().unix_permissions(0o640);
    zip.add_symlink(link, target, options).expect("in memory");
    zip.start_file(name, options).expect("in memory");
    zip.write_all(b"zipped\n").expect("in memory");
    zip.finish().expect("in memory").into_inner()
}

#[test]
fn an_environment_is_unpacked_once_with_its_links_and_modes() {
    let script = "#!/bin/sh\nls env/lib64 | wc -l\nreadlink env/dangling\ncat env/hard z/link env/etc/absolute\n\
                  stat -c '%a %Y' env/bin/run env/secret\nstat -c %a env/lib z/data\necho >> env/starts\n";
    let mut entries = vec![
        header(Directory, "./", 0o755, 0, ""),
        header(Directory, "./lib/", 0o550, 0, ""),
        link(Symlink, "lib64", "lib"),
        link(Symlink, "dangling", "/no/such/file"),
        file("bin/run", 0o4750, script),
        link(Symlink, "bin/python", "run"),
        file("secret", 0o600, "replaced\n"),
        file("secret", 0o600, "linked\n"),
        link(Link, "hard", "./secret"),
        file("/etc/absolute", 0o644, "inside\n"),
    ];
    entries.extend((0..=MAX_FILES).map(|n| file(&format!("lib/{n}.py"), 0o644, "")));
    let archive = gzip(&entries);
    everywhere("a\nb\n", |shell| {
        shell.write("e.tgz", &archive);
        shell.write("a.zip", zip("link", "data", "data"));
        // The directory that was packed is still there.
        shell.write("env/bin/python", "");
        let text = shell.text(
            "-archives e.tgz#env,a.zip#z -D mapred.map.tasks=2 -mapper env/bin/python \
             -reducer \"sh -c 'uniq; wc -l < env/starts'\"",
        );
        let lines = [
            "/no/such/file",
            "4001",
            "600 1000",
            "640",
            "750",
            "750 1000",
            "inside",
            "linked",
            "zipped",
            "2",
        ];
        assert_eq!(Vec::from_iter(text.lines().map(str::trim_end)), lines);
    });
}

#[test]
fn nothing_is_written_outside_and_the_size_is_limited() {
    let shell = HadoopShell::new("a\n");
    shell.write("outside/kept", "kept");
    let outside = shell.path("outside").display().to_string();
    let kept = format!("{outside}/kept");
    let whole = gzip(&[file("a", 0o644, "text")]);
    let long_name = [header(GNULongName, "x", 0, 1 << 32, ""), vec![b'x'; 17 << 20]].concat();
    for (name, archive, error) in [
        ("a.tgz", gzip(&[file("../../outside/new", 0o644, "x")]), "leads out of its directory"),
        ("a.tgz", gzip(&[link(Symlink, "l", &outside), file("l/new", 0o644, "x")]), "is below \"l\""),
        ("a.tgz", gzip(&[link(Symlink, "l", &outside), header(Directory, "l", 0, 0, "")]), "is a directory"),
        ("a.tgz", gzip(&[link(Link, "l", &kept)]), "which is not in the archive"),
        (
            "a.tgz",
            gzip(&[link(Symlink, "l", &outside), link(Link, "m", "l/kept")]),
            "which is not in the archive",
        ),
        ("a.tgz", gzip(&[header(Regular, "huge", 0o644, 1 << 32, "")]), "its files have more than 1024 MiB"),
        ("a.tar", long_name, "16 MiB between two entries"),
        ("a.tgz", whole[..whole.len() - 4].to_vec(), ""),
        ("a.zip", zip("l", &outside, "l/new"), "is below \"l\""),
        ("a.zip", zip("l", "x", "../new"), "leads out of its directory"),
    ] {
        shell.write(name, archive);
        let log = shell.fails(&format!("-archives {name} -mapper cat"), error);
        assert!(log.contains(&format!("/{name}: ")) && !log.contains("Running job"), "{log}");
    }
    // A file replaces a link, and a script behind a link is not corrected.
    shell.write("outside/m.sh", "cat\r\n");
    let entries = [link(Symlink, "l", &kept), file("l", 0o644, "new\n"), link(Symlink, "out", &outside)];
    shell.write("a.tgz", gzip(&entries));
    assert_eq!(shell.text("-archives a.tgz#a -mapper 'cat a/l'"), "new\t\n");
    shell.fails("-archives a.tgz#a -mapper a/out/m.sh", "CRLF");
    assert_eq!(fs::read_to_string(kept).expect("readable"), "kept");
    assert_eq!(fs::read_dir(outside).expect("readable").count(), 2);
}

#[test]
fn the_number_of_entries_is_limited() {
    let shell = HadoopShell::new("a\n");
    // Streams can be concatenated, so that one of them is enough to compress.
    let mut stream = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    stream.write_all(&link(Directory, ".", "").repeat(1000)).expect("in memory");
    shell.write("a.tgz", stream.finish().expect("in memory").repeat(501));
    shell.fails("-archives a.tgz -mapper cat", "it has more than 500000 entries");
}

#[test]
fn an_archive_that_is_too_large_to_ship_goes_through_hdfs() {
    everywhere("a\n", |shell| {
        let shell = shell.with_hdfs();
        shell.write("large.tar", header(Regular, "zeros", 0o644, MAX_BYTES, ""));
        let archive = fs::File::options().write(true).open(shell.path("large.tar")).expect("it exists");
        archive.set_len(MAX_BYTES + 2048).expect("extended");
        shell.ok("fs -put in");
        shell.ok("streaming -archives large.tar#a -input in -output out -mapper 'stat -c %s a/zeros'");
        assert_eq!(shell.ok("fs -cat out/part-00000"), format!("{MAX_BYTES}\t\n"));
        assert_eq!(shell.ok("fs -ls -C /"), "/user\n");
    });
}

#[test]
fn the_names_in_a_zip_file_are_those_that_hadoop_reads() {
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for name in ["w__rter", "lib\\words", "lib/a\\b"] {
        zip.start_file(name, zip::write::SimpleFileOptions::default()).expect("in memory");
    }
    let bytes = zip.finish().expect("in memory").into_inner();
    // The writer would set the flag for UTF-8, which `zip` does not.
    let archive =
        regex::bytes::Regex::new("w__rter").expect("valid").replace_all(&bytes, "wörter".as_bytes());
    everywhere("a\n", |shell| {
        shell.write("a.zip", &archive);
        let text = shell.text("-archives a.zip#z -mapper 'find z/ -type f'");
        assert_eq!(text, "z/lib/a\\b\t\nz/lib/words\t\nz/wörter\t\n");
    });
}

#[test]
fn variants_of_tar_are_unpacked_or_refused() {
    let shell = HadoopShell::new("a\n");
    let (code, _, error) = shell.script(
        "set -e; mkdir -p d/empty; printf head > d/sparse; truncate -s 3M d/sparse; printf tail >> d/sparse
        tar -S --format=pax -cf pax.tar d; tar -S --format=gnu -g list -cf gnu.tar d",
    );
    assert_eq!(code, Some(0), "{error}");
    shell.fails("-archives pax.tar -mapper cat", "is a sparse file in the format pax");
    let text = shell.text("-archives gnu.tar#a -mapper \"sh -c 'ls a/d; wc -c < a/d/sparse'\"");
    assert_eq!(text, "3145732\t\nempty\t\nsparse\t\n");
    shell.write("a.tgz", gzip(&[header(EntryType::new(b'M'), "continued", 0o644, 0, "")]));
    shell.fails("-archives a.tgz -mapper cat", "has the type 'M'");
}

#[test]
fn long_names_are_kept_if_the_headers_have_no_version() {
    let old = |kind: EntryType, name: &str, prefix: &str, text: &str| {
        let mut bytes = header(kind, name, 0o644, text.len() as u64, "");
        bytes[257..265].copy_from_slice(b"ustar\0\0\0");
        bytes[345..345 + prefix.len()].copy_from_slice(prefix.as_bytes());
        let mut header = tar::Header::from_byte_slice(&bytes).clone();
        header.set_cksum();
        let mut bytes = [header.as_bytes(), text.as_bytes()].concat();
        bytes.resize(bytes.len().next_multiple_of(512), 0);
        bytes
    };
    let long = "n".repeat(110);
    let entries = [
        old(GNULongName, "././@LongLink", "", &format!("{long}\0")),
        old(Regular, "cut", "", "a"),
        old(EntryType::XHeader, "pax", "", "12 path=pax\n"),
        old(Regular, "cut", "", "b"),
        old(Regular, "name", "prefix", "c"),
    ];
    let shell = HadoopShell::new("a\n");
    shell.write("old.tgz", gzip(&entries));
    let found = shell.text("-archives old.tgz#a -mapper 'find a/ -type f'");
    assert_eq!(found, format!("a/{long}\t\na/pax\t\na/prefix/name\t\n"));
}
