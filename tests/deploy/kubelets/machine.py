"""A Kubernetes of one machine: the control plane, a kubelet with containerd, DNS for the pods, and local volumes.

There is no kube-proxy. The API listens at the address of its Service, and the phones call the pods directly.
"""

import json
import signal
import socket
import subprocess
import threading
import time

from control_plane import NS, Api, wait_for

from . import images, phones

NAME = "worker"
API = "10.96.0.1"
GATEWAY = "10.97.0.1"
# For all stories: the volume of a deleted claim is not used again.
VOLUMES = 22
# A kubelet sets these for the whole kernel, unless it finds them so.
SYSCTLS = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
           "kernel/keys/root_maxkeys": 1_000_000, "kernel/keys/root_maxbytes": 25_000_000}


def run(*words):
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL)


class Machine:
    def __init__(self, root, place):
        self.place, self.tools = place, root / "target/kubernetes/bin"
        self.api = Api(str(place), str(self.tools), API, 443)
        self.socket = place / "containerd.sock"

    def write(self, name, text):
        path = self.place / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def start(self):
        self.isolate()
        self.start_containerd()
        self.api.begin()
        self.api.start("scheduler", self.tools / "kube-scheduler", "--kubeconfig", self.api.kubeconfig,
                       "--leader-elect=false", "--secure-port=0")
        self.start_kubelet()
        self.start_dns()
        self.api.make("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NS}})
        for number in range(VOLUMES):
            self.add_volume(f"disk-{number}")
        wait_for("the kubelet is ready", self.is_ready)

    def isolate(self):
        """Gives the namespaces their addresses, and hides what a kubelet would change outside of them."""
        socket.sethostname(NAME)
        run("mount", "--make-rshared", "/")
        for folder in ("/run", "/var/lib", "/var/log"):
            run("mount", "-t", "tmpfs", "tmpfs", folder)
        for name, value in SYSCTLS.items():
            run("mount", "--bind", self.write(f"sysctls/{name}", f"{value}\n"), f"/proc/sys/{name}")
        run("ip", "link", "set", "lo", "up")
        for address in (API, phones.CALLER, phones.CALLEE):
            run("ip", "address", "add", f"{address}/32", "dev", "lo")
        # Without an address of its own, a bridge changes it as pods come and go.
        run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "pods")

    def start_containerd(self):
        addresses = {"type": "host-local", "subnet": "10.97.0.0/24", "routes": [{"dst": "0.0.0.0/0", "gw": GATEWAY}]}
        bridge = {"type": "bridge", "bridge": "pods", "ipam": addresses}
        plugins = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
        network = self.write("cni/pods.conflist", json.dumps(plugins))
        config = self.write("containerd.toml", f"""
            version = 2
            root = "{self.place}/containerd"
            grpc.address = "{self.socket}"
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{images.SANDBOX}"
            cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{network.parent}" }}
            # Root in a container may lack the rights for these.
            disable_apparmor = true
            restrict_oom_score_adj = true
        """)
        self.api.start("containerd", "containerd", "--config", config)
        wait_for("containerd listens", self.socket.exists)
        for image in self.place.glob("*.image"):
            run("ctr", "--address", self.socket, "--namespace", "k8s.io", "images", "import", image)

    def start_kubelet(self):
        config = self.write("kubelet.json", json.dumps({
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{self.socket}",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [GATEWAY], "clusterDomain": "cluster.local", "resolvConf": "",
            # The machine has other work: the kubelet manages none of its resources.
            "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "failSwapOn": False, "oomScoreAdj": 0,
            "evictionHard": {"memory.available": "1Mi"}, "imageGCHighThresholdPercent": 100,
            "makeIPTablesUtilChains": False,
            # Changed ConfigMaps reach the pods soon.
            "syncFrequency": "5s",
        }))
        self.api.start("kubelet", self.tools / "kubelet", "--config", config, "--kubeconfig", self.api.kubeconfig,
                       "--node-ip", GATEWAY, "--root-dir", self.place / "kubelet")

    def is_ready(self):
        conditions = (self.api.get(f"/api/v1/nodes/{NAME}") or {}).get("status", {}).get("conditions", [])
        return self.api.ready() and any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)

    def start_dns(self):
        self.api.start("dns", "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts",
                       "--local=/#/", f"--addn-hosts={self.write('hosts', '')}")
        _, server = self.api.running[-1]
        threading.Thread(target=self.publish_names, args=[server], daemon=True).start()

    def publish_names(self, server):
        """Keeps the names of the headless Services as their endpoints have them."""
        hosts = self.place / "hosts"
        while server.poll() is None:
            time.sleep(1)
            lines = []
            slices = self.api.get(f"/apis/discovery.k8s.io/v1/namespaces/{NS}/endpointslices") or {"items": []}
            for part in slices["items"]:
                service = f"{part['metadata']['labels']['kubernetes.io/service-name']}.{NS}.svc.cluster.local"
                for pod in part.get("endpoints") or []:
                    if "hostname" in pod and pod["conditions"]["ready"]:
                        lines.append(f"{pod['addresses'][0]} {pod['hostname']}.{service} {service}\n")
            if "".join(lines) != hosts.read_text():
                hosts.write_text("".join(lines))
                server.send_signal(signal.SIGHUP)

    def add_volume(self, name):
        (self.place / name).mkdir()
        here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NAME]}]}
        self.api.make("/api/v1/persistentvolumes", {
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
                     "local": {"path": str(self.place / name)},
                     "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}}})

    def print_logs(self):
        containers = subprocess.run(["find", "/var/log/pods", "-name", "*.log"], capture_output=True, text=True)
        for log in [*sorted(self.place.glob("*.log")), *sorted(containers.stdout.split())]:
            with open(log, errors="replace") as file:
                print(f"--- {log}:\n{file.read()[-3000:]}", flush=True)
