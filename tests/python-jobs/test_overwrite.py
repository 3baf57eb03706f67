"""--overwrite replaces the files of an output, and nothing else about it."""

import os
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest

from running import ECHO, PROGRAM, command, error, output, warning

OPTIONS = ["-r0", "-o", "out", "--overwrite"]
PART = Path("out/part-m-00000")


def test_the_directory_stays_and_the_files_keep_their_access() -> None:
    output(ECHO, "a\nb\n", *OPTIONS, "--lines-per-task", "1")
    # A mount point has this entry, and cannot be renamed.
    Path("out/lost+found").mkdir()
    group = 12345 if os.geteuid() == 0 else max([os.getegid(), *os.getgroups()])
    for path, mode in [(PART.parent, 0o700), (PART, 0o640)]:
        os.chown(path, -1, group)
        path.chmod(mode)
    inode = os.stat("out").st_ino
    output(ECHO, "c\n", *OPTIONS)
    assert (os.stat("out").st_ino, PART.read_text()) == (inode, "c\n")
    assert [(it.st_mode & 0o777, it.st_gid) for it in map(os.stat, ["out", PART])] == [(0o700, group), (0o640, group)]
    assert sorted(os.listdir("out")) == ["_SUCCESS", "lost+found", PART.name]


def test_empty_input_does_not_replace_output() -> None:
    output(ECHO, "a\n", *OPTIONS)
    Path("empty").mkdir()
    assert "the input is empty" in error(ECHO, None, *OPTIONS, name="empty")
    assert (PART.read_text(), sorted(os.listdir("out"))) == ("a\n", ["_SUCCESS", PART.name])
    assert "now empty" in warning("def map(path, line): pass", None, *OPTIONS)


@pytest.mark.parametrize("shared", [[], ["--shared-output"]])
def test_collect_completes_an_interrupted_replacement(shared: list[str], cluster: list[str], tmp_path: Path) -> None:
    output(ECHO, "old\n", *OPTIONS)
    gate = tmp_path / "gate"
    Path("job.py").write_text(f"""
import os, time
def map(path, line):
    os.mkdir({str(gate)!r})
    while os.path.isdir({str(gate)!r}):
        time.sleep(0.01)
    yield "new"
""")
    words = command("-i", "input", *OPTIONS, "--cluster", *cluster, *shared)
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as job:
        while not gate.exists() and job.poll() is None:
            time.sleep(0.01)
        job.send_signal(signal.SIGINT)
        assert "the earlier output stays" in job.communicate()[1]
    listed = subprocess.check_output([PROGRAM, "mr", "list", *cluster], text=True)
    [number] = re.findall(r"(\d+) +running", listed)
    assert PART.read_text() == "old\n"
    gate.rmdir()
    subprocess.run([PROGRAM, "mr", "collect", number, *cluster], check=True)
    assert (PART.read_text(), sorted(os.listdir("out"))) == ("new\n", ["_SUCCESS", PART.name])


@pytest.mark.parametrize("renames", range(6))
def test_collect_continues_after_a_crash_between_two_renames(renames: int) -> None:
    output(ECHO, "old\nold\n", *OPTIONS, "--lines-per-task", "1")
    new = Path("out/_overwrite-0123abcd")
    output(ECHO, "new\nnew\n", "-r0", "-o", str(new), "--lines-per-task", "1")
    names = [PART.name, "part-m-00001"]
    (new / "_replacing").mkdir()
    os.remove("out/_SUCCESS")
    steps = [(PART.parent / name, new / "_replacing" / name) for name in names]
    steps += [(new / "_replacing", new / "_replaced"), *((new / name, PART.parent / name) for name in names)]
    for source, target in steps[:renames]:
        source.rename(target)
    advice = re.findall(r"`quorate (mr collect \S+)`", error(ECHO, None, *OPTIONS))[0]
    assert "`quorate mr collect " in error(ECHO, None, "-o", "next", name="out")
    for code in (0, 1):
        assert subprocess.run([PROGRAM, *advice.split()], check=False).returncode == code
        assert sorted(os.listdir("out")) == ["_SUCCESS", *names]
        assert [(PART.parent / name).read_text() for name in names] == ["new\n"] * 2
