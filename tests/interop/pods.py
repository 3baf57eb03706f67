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
from containers import Network, docker, inspect
from launcher import Failure


class Pods:
    def __init__(self, api: ApiServer, network: Network, namespace: str) -> None:
        self.api = api
        self.network = network
        self.namespace = namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        # The names of the pods that have a container, by UID.
        self.started: dict[str, str] = {}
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
            for uid in self.started.keys() - pods.keys():
                docker("stop", self.network.id(self.started[uid]))
                self.network.remove(self.started.pop(uid))
            claims = self.objects("persistentvolumeclaims")
            for uid, pod in pods.items():
                volumes = [it for it in pod["spec"]["volumes"] if "persistentVolumeClaim" in it]
                if uid in self.started:
                    self.report(pod)
                elif all(it["persistentVolumeClaim"]["claimName"] in claims for it in volumes):
                    self.start(pod, claims)

    def set_status(self, kind: str, item: Any, status: dict[str, Any]) -> None:
        # After a conflict or a deletion, the next round sees the new state.
        with contextlib.suppress(Failure):
            path = f"{self.path}/{kind}/{item['metadata']['name']}/status"
            self.api.call("PUT", path, item | {"status": item["status"] | status})

    def directory(self, uid: str) -> Path:
        return self.network.context.directory / "data/volumes" / uid

    def prepare(self, pod: Any, volume: Any, claims: dict[str, Any]) -> Path:
        directory = self.directory(f"{pod['metadata']['uid']}-{volume['name']}")
        files = {}
        if source := volume.get("persistentVolumeClaim"):
            claim = claims[source["claimName"]]
            directory = self.directory(claim["metadata"]["uid"])
            self.set_status("persistentvolumeclaims", claim, {"phase": "Bound"})
        elif source := volume.get("configMap"):
            files = {name: text.encode() for name, text in self.objects("configmaps")[source["name"]]["data"].items()}
        elif source := volume.get("secret"):
            data = self.objects("secrets")[source["secretName"]]["data"]
            files = {name: base64.b64decode(text) for name, text in data.items()}
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, pod["spec"]["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        for name, content in files.items():
            (directory / name).write_bytes(content)
            (directory / name).chmod(source["defaultMode"])
        return directory

    def start(self, pod: Any, claims: dict[str, Any]) -> None:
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
        volumes = {volume["name"]: self.prepare(pod, volume, claims) for volume in pod["spec"]["volumes"]}
        for mount in container["volumeMounts"]:
            mode = "ro" if mount.get("readOnly") else "rw"
            options.append(f"--volume={volumes[mount['name']]}:{mount['mountPath']}:{mode}")
        for variable in container.get("env", []):
            value = variable.get("value") or labels[variable["valueFrom"]["fieldRef"]["fieldPath"].split("'")[1]]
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
        was_ready = any(condition["status"] == "True" for condition in pod["status"].get("conditions", []))
        probes = ["readinessProbe"] if was_ready else ["startupProbe", "livenessProbe", "readinessProbe"]
        is_ready = all(self.passes(pod, kind) for kind in probes)
        if is_ready != was_ready:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            self.set_status("pods", pod, {"phase": "Running", "conditions": [ready]})
