"""Sets up a cluster as docs/operations.md says, and operates it with systemctl."""

import contextlib
import json
import time
from collections.abc import Iterator

from launcher import wait_for
from machines import SHARED, Machine, Site, block, expect, expect_words, losing_no_write, quoted, reboot_under_load

CONFIG = "/etc/quorate/cluster.toml"
BACKUP_VARIABLES = "/etc/quorate/backup.env"
ARCHIVE = f"{SHARED}/backups/"


def as_admin(command: str) -> str:
    exports = [line for line in block("operations.md", "export QUORATE_ENDPOINTS").splitlines() if "export" in line]
    return "\n".join([*exports, command])


def wait_until_healthy(site: Site) -> None:
    wait_for("a healthy cluster", lambda: site.attempt(as_admin("quorate status")).returncode == 0)


@contextlib.contextmanager
def changed_config(machine: Machine, change: str) -> Iterator[None]:
    machine.run(f"cp {CONFIG} saved.toml; {change}")
    yield
    machine.run(f"cp saved.toml {CONFIG}")


def set_up(site: Site) -> None:
    page = "operations.md"
    site.run(block(page, "$ quorate cert").splitlines()[0].removeprefix("$ "))
    for machine in site.machines:
        machine.write("cluster.toml", site.adapt(block(page, "[[cluster.nodes]]")))
        machine.copy(site.home / "certificates/node")
        machine.run(block(page, "useradd"))
        machine.run(block(page, "QUORATE_NODE=1").replace("NODE=1", f"NODE={machine.number}"))
        if machine.number == 1:
            machine.wait_for_status("quorate", "waiting for the other nodes to form the cluster; no connection to n2")
    site.run(block(page, "quorate-certificates"))
    site.on_all(lambda machine: machine.wait("systemctl is-active quorate"))
    fetch = block(page, "cat /var/lib/quorate/admin-token")
    token = wait_for("the token", lambda: "".join(machine.attempt(fetch).stdout for machine in site.machines))
    (site.home / "admin-token").touch(0o600)
    (site.home / "admin-token").write_text(token)
    wait_until_healthy(site)
    done = site.attempt(as_admin(block(page, "quorate user add")))
    expect_words(done.stderr, "may not write")
    expect(site.run(as_admin("quorate get app/greeting")), "hello", "the value of the application")
    first = site.machines[0]
    expect(first.run("systemd-analyze verify ./*.service ./*.timer 2>&1"), "", "the complaints of systemd-analyze")
    expect_words(first.run("systemctl --version"), "systemd 252 ")


def a_start_returns_when_the_node_serves(site: Site) -> None:
    machine = site.machines[0]
    machine.run("systemctl stop quorate")
    expect((machine.show("quorate", "Result"), machine.show("quorate", "StatusText")), ("success", ""), "after a stop")
    site.run(as_admin("quorate put missed yes"))
    read = f"quorate get missed --consistency stale --node 1 --config {CONFIG}"
    expect(machine.run(f"systemctl start quorate; {read}"), "yes", "a write that the node has missed")
    machine.run(block("upgrade.md", "systemctl restart quorate"))
    # A signal that comes before its handler would end the process.
    pid = machine.run("systemctl restart quorate; systemctl show --value -p MainPID quorate; systemctl reload quorate")
    machine.wait_for_log("quorate", "info", "configuration reloaded")
    expect(machine.show("quorate", "MainPID"), pid, "the process after a reload")


def a_slow_start_does_not_time_out(site: Site) -> None:
    machine = site.machines[0]
    machine.edit("quorate", "[Service]\nTimeoutStartSec=5\n")
    # Reading a pipe blocks, as a slow disk does.
    file = "/var/lib/quorate/identity.toml"
    machine.run(f"systemctl stop quorate; mv {file} saved; mkfifo -m 666 {file}; systemctl start --no-block quorate")
    machine.wait_for_status("quorate", "reading its data")
    pid = machine.show("quorate", "MainPID")
    time.sleep(10)
    machine.run(f"exec 3>{file}; mv saved {file}; cat {file} >&3")
    machine.wait("systemctl is-active quorate")
    expect(machine.show("quorate", "MainPID"), pid, "the process after twice the timeout")
    machine.run("systemctl revert quorate")


def the_journal_has_priorities(site: Site) -> None:
    machine = site.machines[0]
    for log_format in ("json", "text"):
        machine.run("journalctl --rotate --vacuum-time 1us")
        with changed_config(machine, f'sed -i \'s/"json"/"{log_format}"/\' {CONFIG}'):
            # The second command would end the output of a program that does not survive SIGPIPE.
            machine.run("systemctl restart quorate; systemctl restart systemd-journald")
            machine.run(f"echo 'raft.election_timeout_ms = 999' | cat - saved.toml >{CONFIG}; systemctl reload quorate")
            machine.wait_for_log("quorate", "warning", "these changed settings need a restart")
            machine.wait_for_log("quorate", "info", "node is up")
            machine.run(f"echo nonsense >{CONFIG}; systemctl reload quorate")
            machine.wait_for_log("quorate", "err", "cannot reload the configuration")
            lines = machine.run("journalctl --all --output cat _SYSTEMD_UNIT=quorate.service").splitlines()
            if log_format == "json":
                expect({json.loads(line)["level"] for line in lines}, {"INFO", "WARN", "ERROR"}, "the levels")
            expect([line for line in lines if line.startswith("<")], [], "lines with a visible priority")
            machine.fails("systemctl restart quorate")
            machine.wait_for_log("quorate", "err", "malformed TOML")
            expect(machine.show("quorate", "ActiveState"), "failed", "the unit with an invalid configuration")
    machine.run("systemctl start quorate")


def a_node_waits_for_its_address(site: Site) -> None:
    machine = site.machines[0]
    address = machine.run("ip -brief -4 address show eth0").split()[2]
    machine.run(f"systemctl stop quorate; ip address del {address} dev eth0")
    machine.fails("systemctl start quorate")
    machine.wait_for_status("quorate", f"waiting for the network to have {machine.address}:7101")
    machine.run(f"ip address add {address} dev eth0")
    machine.wait_for_status("quorate", "serving")


def reboots_lose_no_write(site: Site) -> None:
    with losing_no_write(
        lambda key: site.attempt(as_admin(f"quorate put {key} value")).returncode == 0,
        lambda: site.run(as_admin("quorate range --prefix load/ --keys-only --timeout 1m")),
    ) as writer:
        reboot_under_load(site, writer, "quorate")


def a_machine_boots_alone(site: Site) -> None:
    first, *others = site.machines
    site.on_all(Machine.shut_down)
    first.boot()
    first.wait("systemctl is-active multi-user.target && systemctl is-active quorate")
    status = site.adapt(block("deployment.md", "Status:")).strip()
    expect_words(first.run("systemctl status quorate"), status)
    first.wait_for_log("quorate", "warning", "this node does not serve yet")
    first.run("systemctl reload quorate")
    # The backup runs, instead of queueing behind the node's start, and so its own timeouts apply.
    first.run("install -m 644 quorate-backup.service /etc/systemd/system/; systemctl start --no-block quorate-backup")
    wait_for("the backup", lambda: first.show("quorate-backup", "SubState") == "start")
    first.wait("systemctl is-active quorate-archive")
    pid = first.show("quorate", "MainPID")
    for machine in others:
        machine.boot()
    wait_until_healthy(site)
    first.wait_for_status("quorate", "serving")
    expect(first.show("quorate", "MainPID"), pid, "the process that has waited")
    first.run("systemctl start quorate-backup")


def a_restart_without_a_majority_fails(site: Site) -> None:
    """Otherwise a rolling restart would go on to the next machine."""
    first, *others = site.machines
    for machine in others:
        machine.run("systemctl stop quorate")
    first.wait_for_status("quorate", "waiting for a majority")
    first.edit("quorate", "[Service]\nTimeoutStartSec=10\n")
    # This process is itself a second start.
    expect_words(first.fails("systemctl restart quorate"), "timeout")
    first.run("systemctl revert quorate")
    first.wait("systemctl is-active quorate")
    site.on_all(lambda machine: machine.run("systemctl start quorate"))
    wait_until_healthy(site)


def a_missing_volume_is_noticed(site: Site) -> None:
    machine = site.machines[2]
    guard = block("healing.md", "mount_point")
    machine.run("systemctl stop quorate; mv /var/lib/quorate /volume")
    # StateDirectory and ReadWritePaths both make a mount point.
    for path in ("/var/lib/quorate", "/srv"):
        with changed_config(machine, f"cat >>{CONFIG} <<END\n{guard}END\nsed -i s,/var/lib/quorate,{path}, {CONFIG}"):
            machine.run(f"install -d -o quorate {path}")
            machine.fails("systemctl start quorate")
            machine.wait_for_log("quorate", "err", f"no volume is mounted at {path},")
            expect(machine.run(f"ls -A {path}"), "", "the files below the missing volume")
            machine.run(f"mount --bind /volume {path}")
            machine.wait_for_status("quorate", "serving")
            machine.run(f"systemctl stop quorate; umount {path}")
    machine.run("chown root /srv; mv -T /volume /var/lib/quorate; systemctl start quorate")


def the_data_can_be_in_other_directories(site: Site) -> None:
    machine = site.machines[2]
    create = quoted("deployment.md", "install -d -o quorate -m 700 /srv/quorate")
    for path in ("/srv/quorate", "/opt/quorate"):
        machine.run(f"systemctl stop quorate; {create.replace('/srv/quorate', path)}; mv /var/lib/quorate/* {path}")
        with changed_config(machine, f"sed -i s,/var/lib/quorate,{path}, {CONFIG}"):
            if path == "/opt/quorate":
                machine.fails("systemctl start quorate")
                machine.wait_for_log("quorate", "err", "add ReadWritePaths=")
                machine.edit("quorate", block("deployment.md", "ReadWritePaths"))
            machine.run(f"systemctl start quorate; systemctl stop quorate; mv {path}/* /var/lib/quorate")
    machine.run("systemctl revert quorate; systemctl start quorate")


def the_timer_backs_up(site: Site) -> None:
    machine = site.machines[1]
    # There is no bucket here, so the variables are left out.
    machine.run(block("backup.md", "enable --now quorate-backup.timer").partition("\nEND\n")[2])
    expect_words(machine.run("systemctl list-timers"), "quorate-backup.timer")
    latest = "--backup $(ls -d {}/*.backup | tail -n 1)"
    read = f"quorate get app/greeting {latest}"
    expect(machine.run(read.format("/var/lib/quorate-backups")), "hello", "a value in the backup")

    machine.run("install -d -o quorate -m 700 /srv/backups /opt/backups")
    machine.write(BACKUP_VARIABLES, "BACKUPS=/opt/backups/\n")
    machine.fails("systemctl start quorate-backup")
    machine.wait_for_log("quorate-backup", "err", "add ReadWritePaths=")
    machine.write(BACKUP_VARIABLES, "BACKUPS=/var/tmp/backups/\n")
    machine.fails("systemctl start quorate-backup")
    machine.write(BACKUP_VARIABLES, "BACKUPS=/srv/backups/\n")
    machine.write(
        "/etc/systemd/system/quorate-backup.timer.d/soon.conf", "[Timer]\nOnActiveSec=1\nRandomizedDelaySec=0\n"
    )
    machine.run("systemctl daemon-reload; systemctl restart quorate-backup.timer")
    machine.wait(f"test $({read.format('/srv/backups')}) = hello")
    machine.run("systemctl disable --now quorate-backup.timer")


def wait_until_archived(site: Site, machine: Machine, key: str) -> None:
    site.run(as_admin(f"quorate put {key} yes --timeout 1m"))
    machine.wait(f"quorate get {key} --backup {ARCHIVE}")


def another_machine_continues_the_archive(site: Site) -> None:
    for machine in site.machines:
        machine.run(f"install -d -o quorate -m 700 {ARCHIVE}")
        machine.write(BACKUP_VARIABLES, f"BACKUPS={ARCHIVE}\n")
        machine.run(block("deployment.md", "enable --now quorate-archive"))
        machine.wait_for_log("quorate-archive", "info", "following" if machine.number == 1 else "standing by")
    first, second, _ = site.machines
    wait_until_archived(site, second, "by-the-first")
    first.cut_power()
    wait_until_archived(site, second, "by-another")
    first.boot()
    for machine in site.machines:
        machine.run("systemctl stop quorate-archive")
        expect(machine.show("quorate-archive", "Result"), "success", "the result of a stop")
    first.write(BACKUP_VARIABLES, f"BACKUPS={ARCHIVE}\nKEEP_FOR=long\n")
    first.run("systemctl start quorate-archive")
    first.wait("systemctl is-failed quorate-archive")
    first.wait_for_log("quorate-archive", "err", "--keep-for")
    first.write(BACKUP_VARIABLES, f"BACKUPS={ARCHIVE}\n")
    site.on_all(lambda machine: machine.run("systemctl start quorate-archive"))


def the_archive_restores_a_lost_cluster(site: Site) -> None:
    first = site.machines[0]
    wait_until_archived(site, first, "last")
    listing = f"quorate range --config {CONFIG} --timeout 1m"
    keys = first.run(listing)
    site.on_all(lambda machine: machine.run("systemctl stop quorate; rm -r /var/lib/quorate"))
    # The followers are still running, and must not replace the archive with that of an empty cluster.
    site.on_all(lambda machine: machine.run("systemctl start quorate; systemctl is-active quorate-archive"))
    first.run(f"quorate restore {ARCHIVE} --latest --config {CONFIG} --timeout 1m")
    expect(first.run(listing), keys, "the restored keys")


CHECKS = [
    set_up,
    a_start_returns_when_the_node_serves,
    a_slow_start_does_not_time_out,
    the_journal_has_priorities,
    a_node_waits_for_its_address,
    a_missing_volume_is_noticed,
    the_data_can_be_in_other_directories,
    the_timer_backs_up,
    another_machine_continues_the_archive,
    reboots_lose_no_write,
    a_machine_boots_alone,
    a_restart_without_a_majority_fails,
    the_archive_restores_a_lost_cluster,
]
