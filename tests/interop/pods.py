"""Runs the pods of a namespace as Docker containers, and reports their state to the API server.

It knows only what the chart uses: one container, its user, limits, mounts and HTTP probes, and the names of services.
"""

import base64
import contextlib
import os
import ssl
import threading
import time
import urllib.request
from pathlib import Path
from typing import Any

from check_kubernetes import ApiServer
from containers import Network, attempt, docker, inspect
from launcher import Failure


def was_ready(pod: Any) -> bool:
    return any(condition["status"] == "True" for condition in pod["status"].get("conditions", []))


class Pods:
    def __init__(self, api: ApiServer, network: Network, namespace: str) -> None:
        self.api = api
        self.network = network
        self.namespace = namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        # The names of the pods that have a container, by UID.
        self.started: dict[str, str] = {}
        self.sources: dict[str, dict[str, Any]] = {}
        # The pods whose machine is down.
        self.down: set[str] = set()
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run)
        # Like a kubelet, the probes verify no certificate.
        tls = ssl.create_default_context()
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        self.opener = urllib.request.build_opener(*handlers)

    def __enter__(self) -> "Pods":
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.thread.join()

    def objects(self, kind: str) -> dict[str, Any]:
        items = self.api.call("GET", f"{self.path}/{kind}")["items"]
        return {item["metadata"]["name"]: item for item in items if "deletionTimestamp" not in item["metadata"]}

    def run(self) -> None:
        while not self.stopping.wait(0.5):
            pods = {pod["metadata"]["uid"]: pod for pod in self.objects("pods").values()}
            runnable = {uid for uid, pod in pods.items() if self.is_scheduled(pod)}
            for uid in self.started.keys() - runnable:
                docker("stop", self.network.id(self.started[uid]))
                self.network.remove(self.started.pop(uid))
            claims = self.objects("persistentvolumeclaims")
            self.sources = {"configMap": self.objects("configmaps"), "secret": self.objects("secrets")}
            for uid, pod in pods.items():
                if uid not in runnable:
                    self.set_ready(pod, False)
                elif pod["status"]["phase"] in ("Pending", "Running"):
                    self.tend(pod, claims)

    def is_scheduled(self, pod: Any) -> bool:
        """All pods run on one machine with the label `one-machine`."""
        name = pod["metadata"]["name"]
        is_crowded = "one-machine" in str(pod["spec"].get("affinity")) and not name.endswith("-1")
        return name not in self.down and not is_crowded

    def tend(self, pod: Any, claims: dict[str, Any]) -> None:
        # As with a kubelet, the files of a running pod follow their objects.
        volumes = {volume["name"]: self.prepare(pod, volume, claims) for volume in pod["spec"]["volumes"]}
        if pod["metadata"]["uid"] in self.started:
            self.report(pod)
        elif (
            all(volumes.values()) and not attempt("image", "inspect", pod["spec"]["containers"][0]["image"]).returncode
        ):
            self.start(pod, volumes)

    def set_status(self, kind: str, item: Any, status: dict[str, Any]) -> None:
        # After a conflict or a deletion, the next round sees the new state.
        with contextlib.suppress(Failure):
            path = f"{self.path}/{kind}/{item['metadata']['name']}/status"
            self.api.call("PUT", path, item | {"status": item["status"] | status})

    def directory(self, uid: str) -> Path:
        return self.network.context.directory / "data/volumes" / uid

    def files(self, volume: Any) -> dict[str, bytes] | None:
        """Returns the files from config maps and secrets, or None if one that is needed is missing."""
        files = {}
        for entry in volume.get("projected", {}).get("sources", [volume]):
            for kind in entry.keys() & self.sources.keys():
                source = entry[kind]
                data = self.sources[kind].get(source.get("secretName") or source["name"], {}).get("data", {})
                if not data and not source.get("optional"):
                    return None
                paths = {item["key"]: item["path"] for item in source.get("items", [])} or {key: key for key in data}
                for key in paths.keys() & data.keys():
                    files[paths[key]] = base64.b64decode(data[key]) if kind == "secret" else data[key].encode()
        return files

    def prepare(self, pod: Any, volume: Any, claims: dict[str, Any]) -> Path | None:
        directory = self.directory(f"{pod['metadata']['uid']}-{volume['name']}")
        [source] = [value for key, value in volume.items() if key != "name"]
        if "claimName" in source:
            if not (claim := claims.get(source["claimName"])):
                return None
            directory = self.directory(claim["metadata"]["uid"])
            if claim["status"]["phase"] != "Bound":
                self.set_status("persistentvolumeclaims", claim, {"phase": "Bound"})
        if (files := self.files(volume)) is None:
            return None
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, pod["spec"]["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        for name, content in files.items():
            if not (directory / name).exists() or (directory / name).read_bytes() != content:
                new = directory / ".new"
                new.write_bytes(content)
                new.chmod(source["defaultMode"])
                new.replace(directory / name)
        return directory

    def start(self, pod: Any, volumes: dict[str, Path | None]) -> None:
        name = pod["metadata"]["name"]
        labels = pod["metadata"]["labels"]
        [container] = pod["spec"]["containers"]
        rights = pod["spec"]["securityContext"] | container["securityContext"]
        options = [
            f"--user={rights['runAsUser']}:{rights['runAsGroup']}",
            f"--read-only={rights['readOnlyRootFilesystem']}",
            f"--security-opt=no-new-privileges={not rights['allowPrivilegeEscalation']}",
            f"--memory={container['resources']['limits']['memory'].removesuffix('i')}",
            *(f"--cap-drop={capability}" for capability in rights["capabilities"]["drop"]),
        ]
        for mount in container["volumeMounts"]:
            mode = "ro" if mount.get("readOnly") else "rw"
            options.append(f"--volume={volumes[mount['name']]}:{mount['mountPath']}:{mode}")
        for source in container.get("envFrom", []):
            variables = self.files({"secret": source["secretRef"]}) or {}
            options += [f"--env={key}={value.decode()}" for key, value in variables.items()]
        for variable in container.get("env", []):
            # The API server omits an empty value.
            value = variable.get("value", "")
            if source := variable.get("valueFrom"):
                value = labels[source["fieldRef"]["fieldPath"].split("'")[1]]
            options.append(f"--env={variable['name']}={value}")
        for service, found in self.objects("services").items():
            if found["spec"]["selector"].items() <= labels.items():
                options.append(f"--network-alias={service}.{self.namespace}.svc")
                if pod["spec"].get("subdomain") == service:
                    options.append(f"--network-alias={name}.{service}.{self.namespace}.svc")
        command = container.get("command", [])
        options += [f"--entrypoint={program}" for program in command[:1]]
        self.network.run(name, *options, container["image"], *command[1:], *container.get("args", []))
        self.started[pod["metadata"]["uid"]] = name

    def address(self, name: str) -> str:
        return str(inspect(self.network.id(name))["NetworkSettings"]["Networks"][self.network.name]["IPAddress"])

    def passes(self, pod: Any, kind: str) -> bool:
        [container] = pod["spec"]["containers"]
        get = container[kind]["httpGet"]
        [port] = [port["containerPort"] for port in container["ports"] if port["name"] == get["port"]]
        address = self.address(pod["metadata"]["name"])
        if not address:
            return False
        try:
            url = f"{get['scheme'].lower()}://{address}:{port}{get['path']}"
            self.opener.open(url, timeout=container[kind]["timeoutSeconds"]).close()
        except OSError:
            return False
        return True

    def report(self, pod: Any) -> None:
        """A node that ends is not restarted, so that the test notices it."""
        if pod["spec"]["restartPolicy"] == "Never":
            if pod["status"]["phase"] == "Pending":
                state = inspect(self.network.id(pod["metadata"]["name"]))["State"]
                if not state["Running"]:
                    self.set_status("pods", pod, {"phase": "Failed" if state["ExitCode"] else "Succeeded"})
            return
        if "readinessProbe" not in pod["spec"]["containers"][0]:
            self.set_ready(pod, inspect(self.network.id(pod["metadata"]["name"]))["State"]["Running"])
            return
        probes = ["readinessProbe"] if was_ready(pod) else ["startupProbe", "livenessProbe", "readinessProbe"]
        self.set_ready(pod, all(self.passes(pod, kind) for kind in probes))

    def ready(self) -> set[str]:
        return {name for name, pod in self.objects("pods").items() if was_ready(pod)}

    def set_ready(self, pod: Any, is_ready: bool) -> None:
        if is_ready != was_ready(pod):
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            self.set_status("pods", pod, {"phase": "Running", "conditions": [ready]})
