"""Takes over from Debian's etcd as docs/etcd-takeover.md says, purges that package, and goes back to it."""

import itertools

from machines import Machine, Site, block, expect, expect_words, losing_no_write, quoted, reboot_under_load

PAGE = "etcd-takeover.md"
INSTALL = "dpkg --install /var/cache/apt/archives/etcd-server_*.deb"
READY = "curl --fail --silent http://127.0.0.1:2379/readyz"
PURGE_WARNING = "purging the package etcd-server deletes /var/lib/etcd/default"
LINK = "/usr/local/lib/quorate/etcd"


def members(site: Site) -> str:
    return ",".join(f"{machine.host}=http://{machine.address}:2380" for machine in site.machines)


def expect_key(machine: Machine, key: str) -> None:
    expect(machine.run(f"etcdctl --command-timeout 1m get {key} --print-value-only"), "yes", f"the value of {key}")


def start_etcd(site: Site) -> None:
    def install(machine: Machine) -> None:
        # The package starts a cluster of one member.
        machine.run(f"{INSTALL}; systemctl stop etcd; rm -r /var/lib/etcd/default")
        # The name and the data directory are only in the unit.
        variables = f"""
            ETCD_LISTEN_PEER_URLS="http://{machine.address}:2380"
            ETCD_INITIAL_ADVERTISE_PEER_URLS="http://{machine.address}:2380"
            ETCD_LISTEN_CLIENT_URLS="http://0.0.0.0:2379"
            ETCD_ADVERTISE_CLIENT_URLS="http://{machine.address}:2379"
            ETCD_INITIAL_CLUSTER="{members(site)}"
            DAEMON_ARGS="--snapshot-count 5000"
        """
        machine.run(f"cat >>/etc/default/etcd <<END\n{variables}\nEND")

    site.on_all(install)
    site.on_all(lambda machine: machine.run("systemctl start etcd"))
    site.machines[0].wait("etcdctl put from-etcd yes")


def the_dry_run_finds_the_settings(site: Site) -> None:
    site.on_all(lambda machine: machine.run(block(PAGE, "ln -s /usr/local/bin/quorate")))
    machine = site.machines[0]
    machine.run(block(PAGE, "hashkv").replace(" FLAGS", ""))
    variables = "set -a; . /etc/default/etcd;"
    for command in (
        "quorate etcd dry-run",
        f"{variables} quorate etcd dry-run",
        f"{variables} {LINK} dry-run before.db",
    ):
        report = machine.run(f"{command} 2>&1")
        expect_words(report, "settings of etcd.service", "ignored: --snapshot-count", PURGE_WARNING, "can take over")
    # Ansible roles write flags into the unit, or name a file.
    machine.write("/etc/etcd.yml", "name: m1\ndata-dir: /var/lib/etcd/default\n")
    for flags in ("--data-dir ${DIR}/default", "--config-file /etc/etcd.yml"):
        unit = "Environment=\nEnvironmentFile=\nEnvironment=DIR=/var/lib/etcd\nExecStart=\nExecStart=/usr/bin/etcd"
        machine.edit("etcd", f"[Service]\n{unit} \\\n  {flags}\n")
        expect_words(machine.run("quorate etcd dry-run"), "data: 1 key", "can take over")
    machine.edit("etcd", "[Service]\nExecStart=\nExecStart=/usr/bin/etcd --unheard-of\n")
    expect_words(machine.fails("quorate etcd dry-run"), "the settings of etcd.service: unknown flag --unheard-of")
    machine.run("quorate etcd dry-run before.db --name m1; systemctl revert etcd")
    # These are the settings of another member.
    expect_words(machine.fails("quorate etcd clean-up --name other"), "has not taken over /root/other.etcd")


def swap(site: Site) -> None:
    site.on_all(lambda machine: machine.run(quoted(PAGE, "apt-mark hold etcd-server")))
    site.on_all(lambda machine: machine.run(quoted(PAGE, "systemctl stop etcd")))
    for machine in site.machines:
        machine.edit("etcd", block(PAGE, "$DAEMON_ARGS"))
        machine.run(quoted(PAGE, "systemctl start --no-block etcd"))
        if machine.number == 1:
            machine.wait_for_status("etcd", "waiting for a majority of the members: m2 at ")
    site.on_all(lambda machine: machine.wait(f"systemctl is-active etcd && {READY}"))
    machine = site.machines[0]
    expect_key(machine, "from-etcd")
    machine.wait_for_log("etcd", "warning", PURGE_WARNING)
    expect_words(machine.fails("apt-get --yes purge etcd-server"), "Held packages")


def a_failed_member_is_restarted(site: Site) -> None:
    machine = site.machines[0]
    # A thread cannot be blocked from outside, so a script stands in for the first process.
    machine.run(f"mv {LINK} /tmp/etcd")
    machine.write(LINK, '#!/bin/sh\nif mkdir /tmp/failed; then exit 70; fi\nexec /tmp/etcd "$@"\n')
    machine.fails(f"chmod +x {LINK}; systemctl restart etcd")
    machine.wait("systemctl is-active etcd")
    machine.run(f"test -d /tmp/failed; mv /tmp/etcd {LINK}")


def clean_up(site: Site) -> None:
    for machine in site.machines:
        script = block(PAGE, "quorate etcd clean-up").replace(" FLAGS", " 2>&1").replace("HOST", machine.address)
        variables = "set -a; . /etc/default/etcd;" if machine.number == 1 else ""
        expect_words(
            machine.run(variables + script), "deleted the files of etcd in /var/lib/etcd/default", PURGE_WARNING
        )


def the_package_is_purged_under_load(site: Site) -> None:
    turns = itertools.cycle(site.machines)
    with losing_no_write(
        lambda key: next(turns).succeeds(f"etcdctl put {key} value"),
        lambda: site.machines[0].run("etcdctl --command-timeout 1m get --prefix load/ --keys-only"),
    ) as writer:
        for machine in site.machines:
            machine.run(block(PAGE, "useradd"))
            machine.wait(READY)
            pid = machine.show("quorate-etcd", "MainPID")
            machine.run(block(PAGE, "apt-get purge").replace("apt-get", "apt-get --yes"))
            machine.run("test ! -e /var/lib/etcd; test ! -e /etc/default/etcd; test ! -e /usr/bin/etcd")
            expect(machine.show("etcd", "MainPID"), pid, "the process under the old name, after the purge")
            writer.wait_for_progress()
        reboot_under_load(site, writer, "quorate-etcd")
    for machine in site.machines:
        expect_key(machine, "from-etcd")
        # An empty member would also serve, after a heal.
        expect("heal" in machine.run("journalctl --unit quorate-etcd --priority warning"), False, "a heal")


def only_the_journal_gets_priorities(site: Site) -> None:
    machine = site.machines[0]
    log = "/var/lib/quorate-etcd/log"
    machine.edit("quorate-etcd", f"[Service]\nEnvironment=ETCD_LOG_OUTPUTS=stderr,{log} ETCD_ENABLE_V2=true\n")
    machine.run("systemctl restart etcd; systemctl reload etcd")
    machine.wait_for_log("quorate-etcd", "warning", "ETCD_ENABLE_V2")
    machine.wait(f"grep ETCD_ENABLE_V2 {log}")
    machine.fails(f"grep '^<' {log}")


def a_member_boots_alone(site: Site) -> None:
    first, *others = site.machines
    first.edit("quorate-etcd", "[Service]\nTimeoutStartSec=10\n")
    # The member must still start after root has used its files.
    first.run("systemctl stop etcd; quorate etcd export early.db; test -s early.db")
    site.on_all(Machine.shut_down)
    first.boot()
    first.wait("systemctl is-active multi-user.target && systemctl is-active etcd")
    first.wait_for_status("etcd", "waiting for a majority")
    for machine in others:
        machine.boot()
    first.wait(READY)


def go_back(site: Site) -> None:
    first = site.machines[0]
    first.run("etcdctl put from-quorate yes")
    site.on_all(lambda machine: machine.wait("etcdctl get from-quorate --consistency s | grep yes"))

    def restore(machine: Machine) -> None:
        machine.run("quorate etcd export back.db")
        machine.run(f"{INSTALL}; systemctl stop etcd")
        machine.run("grep -v ^ETCD_DATA_DIR /etc/quorate/etcd.env >/etc/default/etcd")
        script = block(PAGE, "snapshot restore").replace("etcdutl", "etcdctl").replace("NAME=URL,...", members(site))
        script = script.replace("NAME", machine.host).replace("URL", f"http://{machine.address}:2380")
        machine.run(script.replace("--data-dir /var/lib/etcd", "--data-dir /var/lib/etcd/default"))

    site.on_all(lambda machine: machine.run(quoted(PAGE, "systemctl disable --now quorate-etcd")))
    site.on_all(restore)
    site.on_all(lambda machine: machine.run("systemctl start etcd"))
    expect_words(first.show("etcd", "ExecStart"), "path=/usr/bin/etcd ")
    expect_key(first, "from-quorate")


CHECKS = [
    start_etcd,
    the_dry_run_finds_the_settings,
    swap,
    a_failed_member_is_restarted,
    clean_up,
    the_package_is_purged_under_load,
    only_the_journal_gets_priorities,
    a_member_boots_alone,
    go_back,
]
