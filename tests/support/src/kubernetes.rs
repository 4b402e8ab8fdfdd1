//! Emulates a Kubernetes deployment of `packaging/kubernetes` on the local machine.
//!
//! A pod is a process with its own IP address and with the arguments, environment variables and
//! directories from its manifest. A service has a name and an address that route to the pods it
//! selects. Everything is read from the manifests, so a wrong name or port in them fails the test.
//! Requires root, `ip` and `nft`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use netpath::run;
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

use super::cluster::PATIENCE;
use super::namespace::Namespace;
use super::process::{Finished, Process, command, finish, store_program};
use super::{eventually, http};

/// The name and the password in the secret `store-users`.
pub const LOGIN: &str = "default secret";

/// The version of IP in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Family {
    /// The beginnings of all addresses of pods and of services.
    pods: &'static str,
    services: &'static str,
    /// Its name for `nft`.
    nft: &'static str,
}

pub const IPV4: Family = Family { pods: "10.1.0.", services: "10.96.0.", nft: "ip" };
pub const IPV6: Family = Family { pods: "fd01::", services: "fd96::", nft: "ip6" };

fn address(ip: &str, port: &Yaml) -> SocketAddr {
    SocketAddr::new(ip.parse().unwrap(), port.as_i64().unwrap().try_into().unwrap())
}

/// The label that a pod of a `StatefulSet` gets.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// A pod that runs.
struct Pod {
    process: Process,
    workload: String,
    /// The end of its address.
    number: u8,
    is_ready: bool,
}

/// The cluster, in a network of its own.
pub struct Kubernetes {
    // Dropped in this order: processes end before their network and their folders go.
    pods: BTreeMap<String, Pod>,
    /// Where the services' names are known.
    hosts: Namespace,
    _network: netpath::Namespace,
    family: Family,
    dir: TempDir,
    manifests: Vec<Yaml>,
    /// How many pods have had an address.
    addresses: u8,
    /// The services that were created again.
    moved: Vec<String>,
    /// Pods whose volumes are deleted when they end.
    loses_volume: Vec<String>,
}

/// A file of this repository.
fn read(path: &str) -> String {
    fs::read_to_string(crate::root().join(path)).unwrap()
}

fn text(yaml: &Yaml) -> &str {
    yaml.as_str().unwrap_or_else(|| panic!("{yaml:?} is not a text"))
}

fn list(yaml: &Yaml) -> std::slice::Iter<'_, Yaml> {
    yaml.as_vec().map_or_default(Vec::as_slice).iter()
}

fn container(workload: &Yaml) -> &Yaml {
    &workload["template"]["spec"]["containers"][0]
}

impl Kubernetes {
    /// The manifests, without any pod. The calling thread is in their network from now on.
    ///
    /// # Errors
    /// Why there can be no such network.
    pub fn create(family: Family) -> Result<Kubernetes, String> {
        let network = netpath::Namespace::create()?;
        for addresses in [family.pods, family.services] {
            if family == IPV4 {
                network.ip(&format!("addr add {addresses}0/24 dev lo"))?;
                continue;
            }
            // With IPv6, an address does not bring its network with it.
            for number in 1..10 {
                network.ip(&format!("addr add {addresses}{number}/128 dev lo nodad"))?;
            }
        }
        network.enter().map_err(|error| error.to_string())?;
        let manifests = YamlLoader::load_from_str(&read("packaging/kubernetes/store.yaml"));
        let manifests = manifests.unwrap();
        let dir = TempDir::new().unwrap();
        // As `kubectl create secret` makes it.
        fs::create_dir(dir.path().join("store-key")).unwrap();
        fs::write(dir.path().join("store-key/cluster.key"), "c0".repeat(32)).unwrap();
        fs::create_dir(dir.path().join("store-users")).unwrap();
        fs::write(dir.path().join("store-users/users"), LOGIN.replace(' ', ":")).unwrap();
        let file = dir.path().join("hosts");
        fs::write(&file, "").unwrap();
        let hosts = Namespace::hold("-m", "mount --bind \"$0\" /etc/hosts", &file)?;
        let (pods, addresses, moved, loses_volume) = Default::default();
        let _network = network;
        let cluster = Kubernetes {
            pods,
            hosts,
            _network,
            family,
            dir,
            manifests,
            addresses,
            moved,
            loses_volume,
        };
        cluster.publish_names();
        Ok(cluster)
    }

    /// Lets the names of the services lead to their addresses.
    fn publish_names(&self) {
        let line =
            |(ip, service): (_, &Yaml)| format!("{ip} {}\n", text(&service["metadata"]["name"]));
        let names: String = self.services().map(line).collect();
        fs::write(self.dir.path().join("hosts"), format!("127.0.0.1 localhost\n{names}")).unwrap();
    }

    /// Deletes a service and creates it again. Its name then leads to another address, and nothing
    /// answers at the old one.
    pub fn recreate_service(&mut self, name: &str) {
        let before = self.services().map(|(ip, _)| ip).collect::<Vec<_>>();
        self.moved.push(name.to_owned());
        assert!(self.services().any(|(ip, _)| !before.contains(&ip)), "there is no service {name}");
        self.publish_names();
        self.route();
    }

    /// The services with an address, and that address.
    fn services(&self) -> impl Iterator<Item = (String, &Yaml)> {
        let has_address = |manifest: &&Yaml| {
            manifest["kind"].as_str() == Some("Service")
                && manifest["spec"]["clusterIP"].as_str() != Some("None")
        };
        (1..).zip(self.manifests.iter().filter(has_address)).map(|(number, service)| {
            let moves =
                self.moved.iter().filter(|name| *name == text(&service["metadata"]["name"]));
            (format!("{}{}", self.family.services, number + 10 * moves.count()), service)
        })
    }

    /// The `spec` of a `StatefulSet`.
    fn workload(&self, name: &str) -> &Yaml {
        let is_it = |manifest: &&Yaml| {
            manifest["kind"].as_str() == Some("StatefulSet")
                && manifest["metadata"]["name"].as_str() == Some(name)
        };
        &self.manifests.iter().find(is_it).unwrap_or_else(|| panic!("no StatefulSet {name}"))["spec"]
    }

    /// Where a path in a pod's container is on this machine.
    fn path(&self, workload: &Yaml, pod: &str, path: &str) -> PathBuf {
        let mut mounts = list(&container(workload)["volumeMounts"]);
        let is_there = |mount: &&Yaml| Path::new(path).starts_with(text(&mount["mountPath"]));
        let mount = mounts.find(is_there).unwrap_or_else(|| panic!("no volume has {path}"));
        let rest = Path::new(path).strip_prefix(text(&mount["mountPath"])).unwrap();
        let mut volumes = list(&workload["template"]["spec"]["volumes"]);
        let mut claims = list(&workload["volumeClaimTemplates"]);
        let folder = match volumes.find(|volume| volume["name"] == mount["name"]) {
            Some(volume) => volume["secret"]["secretName"].as_str().unwrap_or(pod),
            None => {
                let is_it = |claim: &Yaml| claim["metadata"]["name"] == mount["name"];
                assert!(claims.any(is_it), "there is no volume for {mount:?}");
                pod
            }
        };
        self.dir.path().join(folder).join(rest)
    }

    /// The words before a command that run it in a pod's container, and the container's variables.
    fn inside(
        &self,
        workload: &str,
        pod: &str,
        number: u8,
    ) -> (Vec<String>, Vec<(String, String)>) {
        let workload = self.workload(workload);
        let container = container(workload);
        let known = |variable: &Yaml| {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                None if text(&variable["name"]).ends_with("_FILE") => {
                    self.path(workload, pod, text(&variable["value"])).display().to_string()
                }
                None => text(&variable["value"]).to_owned(),
                Some("metadata.name") => pod.to_owned(),
                Some("status.podIP") => self.ip(number),
                Some(other) => panic!("{other} is not known here"),
            };
            (text(&variable["name"]).to_owned(), value)
        };
        let variables: Vec<_> = list(&container["env"]).map(known).collect();
        let image = read("packaging/Containerfile");
        let (_, key) = image.split_once("STORE_KEY_FILE=").unwrap();
        let key = self.path(workload, pod, key.split_whitespace().next().unwrap());
        let dir = self.path(workload, pod, text(&container["workingDir"]));
        fs::create_dir_all(&dir).unwrap();
        let mut words = self.hosts.prefix().to_vec();
        words.extend(["env", "-C"].map(str::to_owned));
        words.extend([dir.display().to_string(), format!("STORE_KEY_FILE={}", key.display())]);
        words.extend(variables.iter().map(|(name, value)| format!("{name}={value}")));
        (words, variables)
    }

    /// The address of the pod with this number.
    fn ip(&self, number: u8) -> String {
        format!("{}{number}", self.family.pods)
    }

    /// Starts a pod at an address that none had before.
    pub fn start(&mut self, workload: &str, pod: &str) {
        self.addresses += 1;
        let number = self.addresses;
        let (prefix, variables) = self.inside(workload, pod, number);
        let argument = |argument: &Yaml| {
            let word = variables.iter().fold(text(argument).to_owned(), |word, (name, value)| {
                word.replace(&format!("$({name})"), value)
            });
            assert!(!word.contains("$("), "{word} has an unknown variable");
            // All pods are in one network here, so none may listen at all its addresses.
            match self.family {
                IPV4 => word.replace("[::]", &self.ip(number)),
                _ => word.replace("[::]", &format!("[{}]", self.ip(number))),
            }
        };
        let args: Vec<_> =
            list(&container(self.workload(workload))["args"]).map(argument).collect();
        let log = self.dir.path().join(format!("{pod}.log"));
        let process = Process::start_as(pod, &prefix, &args, &log);
        let workload = workload.to_owned();
        self.pods.insert(pod.to_owned(), Pod { process, workload, number, is_ready: false });
        self.route();
    }

    /// Ends a pod in an orderly way.
    pub fn stop(&mut self, pod: &str) {
        // The preStop hook of load balancers waits until new connections go elsewhere.
        self.pods.get_mut(pod).expect("it runs").is_ready = false;
        self.route();
        let mut ended = self.pods.remove(pod).unwrap();
        assert!(ended.process.terminate().success(), "{}", ended.process.log_text());
        let mut volumes = list(&self.workload(&ended.workload)["template"]["spec"]["volumes"]);
        let is_empty =
            volumes.any(|it| it["name"].as_str() == Some("data") && !it["emptyDir"].is_badvalue());
        if is_empty || self.loses_volume.iter().any(|lost| lost == pod) {
            self.loses_volume.retain(|lost| lost != pod);
            fs::remove_dir_all(self.dir.path().join(pod)).unwrap();
        }
        self.route();
    }

    /// Replaces a pod by another one of its name.
    pub fn replace(&mut self, pod: &str) {
        let workload = self.pods[pod].workload.clone();
        self.stop(pod);
        self.start(&workload, pod);
    }

    /// Starts or ends pods until there are as many as wanted.
    pub fn scale(&mut self, workload: &str, replicas: usize) {
        let policy = &self.workload(workload)["podManagementPolicy"];
        assert_eq!(text(policy), "Parallel", "the first pods are ready only once all are there");
        let names = |numbers: std::ops::Range<usize>| {
            numbers.map(|number| format!("{workload}-{number}")).collect::<Vec<_>>()
        };
        let before = self.pods.values().filter(|pod| pod.workload == workload).count();
        names(before..replicas).iter().for_each(|pod| self.start(workload, pod));
        names(replicas..before).iter().rev().for_each(|pod| self.stop(pod));
    }

    /// The pods that a manifest wants of a workload at first.
    pub fn replicas(&self, workload: &str) -> usize {
        usize::try_from(self.workload(workload)["replicas"].as_i64().unwrap()).unwrap()
    }

    /// Waits until all pods are ready, as their probes ask.
    pub fn wait_until_ready(&mut self) {
        for pod in self.pods.values() {
            let container = container(self.workload(&pod.workload));
            let probes = ["readinessProbe", "livenessProbe"].map(|probe| &container[probe]);
            for probe in probes.iter().filter(|probe| !probe.is_badvalue()) {
                let probe = &probe["httpGet"];
                let address = self.port(pod, text(&probe["port"]));
                eventually("the pod is ready", PATIENCE, || {
                    let answer = http::get(address, text(&probe["path"]));
                    let answer = answer.map_err(|error| error.to_string())?;
                    if answer.status == 200 { Ok(()) } else { Err(answer.body) }
                });
            }
        }
        self.pods.values_mut().for_each(|pod| pod.is_ready = true);
        self.route();
    }

    /// The address of a pod's port with this name.
    fn port(&self, pod: &Pod, name: &str) -> SocketAddr {
        let mut ports = list(&container(self.workload(&pod.workload))["ports"]);
        let port = ports.find(|port| text(&port["name"]) == name);
        let port = port.unwrap_or_else(|| panic!("no port is called {name}"));
        address(&self.ip(pod.number), &port["containerPort"])
    }

    /// Where each pod of a workload serves clients.
    pub fn clients_of(&self, workload: &str) -> Vec<SocketAddr> {
        let pods = self.pods.values().filter(|pod| pod.workload == workload);
        pods.map(|pod| self.port(pod, "clients")).collect()
    }

    /// Where a service serves clients.
    pub fn service(&self, name: &str) -> SocketAddr {
        let mut services = self.services();
        let (ip, service) =
            services.find(|(_, service)| text(&service["metadata"]["name"]) == name).unwrap();
        let mut ports = list(&service["spec"]["ports"]);
        let port = ports.find(|port| text(&port["name"]) == "clients").unwrap();
        address(&ip, &port["port"])
    }

    /// The pods that have all labels of a selector.
    fn selected(&self, selector: &Yaml) -> Vec<&Pod> {
        let labels = selector.as_hash().unwrap_or_else(|| panic!("{selector:?} selects all pods"));
        let has_all = |(name, pod): &(&String, &Pod)| {
            let own = &self.workload(&pod.workload)["template"]["metadata"]["labels"];
            labels.iter().all(|(label, value)| match text(label) {
                POD_NAME => text(value) == name.as_str(),
                label => own[label] == *value,
            })
        };
        self.pods.iter().filter(has_all).map(|(_, pod)| pod).collect()
    }

    /// Asserts that each selector of the manifests finds a pod.
    pub fn check_selectors(&self) {
        for manifest in &self.manifests {
            let spec = &manifest["spec"];
            let selector = match text(&manifest["kind"]) {
                "Service" => &spec["selector"],
                _ => &spec["selector"]["matchLabels"],
            };
            let spread = &spec["template"]["spec"]["topologySpreadConstraints"];
            let spread = list(spread).map(|spread| &spread["labelSelector"]["matchLabels"]);
            for selector in std::iter::once(selector).chain(spread) {
                assert!(!self.selected(selector).is_empty(), "no pod for {manifest:?}");
            }
        }
    }

    /// Leads each service to its pods, as kube-proxy does.
    fn route(&self) {
        let Family { pods: net, nft, .. } = self.family;
        let mut rules = format!(
            "add table {nft} services
            add chain {nft} services tracked {{ type filter hook output priority raw; }}
            add chain {nft} services led {{ type nat hook output priority -100; }}
            flush table {nft} services\n"
        );
        for (ip, service) in self.services() {
            let spec = &service["spec"];
            let takes_all = spec["publishNotReadyAddresses"].as_bool() == Some(true);
            let mut pods = self.selected(&spec["selector"]);
            pods.retain(|pod| pod.is_ready || takes_all);
            for port in list(&spec["ports"]) {
                let protocol = port["protocol"].as_str().unwrap_or("TCP").to_lowercase();
                let number = port["port"].as_i64().unwrap();
                for pod in &pods {
                    let at = self.port(pod, text(&port["name"]));
                    assert_eq!(i64::from(at.port()), number, "a pod has another port: {port:?}");
                }
                let [first, ..] = pods[..] else { continue };
                let to = pods.iter().enumerate();
                let to: Vec<_> =
                    to.map(|(turn, pod)| format!("{turn} : {net}{}", pod.number)).collect();
                let count = to.len();
                let to = to.join(", ");
                let from = format!("{nft} daddr {ip} {protocol} dport {number}");
                rules += &format!(
                    "add rule {nft} services led {from} dnat to numgen random mod {count} map {{ {to} }}\n"
                );
                // A connection stays with its pod. UDP has none, so the system would send everything
                // to the first pod for ever. A zone for each pod makes it look again.
                if protocol == "udp" {
                    let zone = first.number;
                    let back = format!("{nft} saddr {net}{zone} udp sport {number}");
                    for packets in [from, back] {
                        rules += &format!(
                            "add rule {nft} services tracked {packets} ct zone set {zone}\n"
                        );
                    }
                }
            }
        }
        run(&["nft", "-f", "-"], &rules).unwrap();
    }

    /// Does what a command of `kubectl` does. Returns the output of a command in a pod.
    pub fn kubectl(&mut self, line: &str) -> Option<Finished> {
        let words: Vec<_> = line.split_whitespace().collect();
        match words[..] {
            ["kubectl", "exec", pod, "--", "store", ref args @ ..] => {
                let Pod { workload, number, .. } = &self.pods[pod];
                let (mut words, _) = self.inside(workload, pod, *number);
                words.push(store_program().to_owned());
                let words: Vec<_> =
                    words.iter().map(String::as_str).chain(args.iter().copied()).collect();
                return Some(finish(&mut command(words[0], self.dir.path(), &words[1..])));
            }
            ["kubectl", "scale", "statefulset", workload, replicas] => {
                let replicas = replicas.strip_prefix("--replicas=").unwrap().parse().unwrap();
                self.scale(workload, replicas);
            }
            ["kubectl", "delete", "pod", pod] => self.replace(pod),
            ["kubectl", "delete", "pvc", claim, "--wait=false"] => {
                let is_its = |(name, pod): &(&String, &Pod)| {
                    let mut claims = list(&self.workload(&pod.workload)["volumeClaimTemplates"]);
                    claims.any(|own| format!("{}-{name}", text(&own["metadata"]["name"])) == claim)
                };
                let (pod, _) = self.pods.iter().find(is_its).expect("it is the claim of a pod");
                self.loses_volume.push(pod.clone());
            }
            _ => panic!("`{line}` is not known here"),
        }
        None
    }

    /// The folder of a pod.
    pub fn folder(&self, pod: &str) -> PathBuf {
        self.dir.path().join(pod)
    }
}
