//! Runs a real Kubernetes API server and its etcd on loopback.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use rcgen::KeyPair;
use serde_json::json;
use support::cluster::PATIENCE;
use support::ports::free_port;
use support::process::{Finished, command, finish};
use support::{Running, eventually};
use tempfile::TempDir;

pub(crate) const PROGRAMS: [&str; 3] = ["etcd", "kube-apiserver", "kubectl"];

pub(crate) struct ApiServer {
    daemons: Vec<Running>,
    dir: TempDir,
}

impl ApiServer {
    /// Services get addresses of the same family as `loopback`.
    pub(crate) fn start(loopback: IpAddr) -> ApiServer {
        let mut this = ApiServer { daemons: Vec::new(), dir: TempDir::new().unwrap() };
        let [data, peers, api] = [(); 3].map(|()| SocketAddr::new(loopback, free_port()));
        let key = KeyPair::generate().unwrap();
        let cluster =
            json!({ "server": format!("https://{api}"), "insecure-skip-tls-verify": true });
        let config = json!({
            "clusters": [{ "name": "test", "cluster": cluster }],
            "users": [{ "name": "admin", "user": { "token": "secret" } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "admin" } }],
            "current-context": "test",
        });
        for (name, text) in [
            ("key.pem", key.serialize_pem()),
            ("public.pem", key.public_key_pem()),
            ("tokens", "secret,admin,admin,system:masters\n".to_owned()),
            ("kubeconfig", config.to_string()),
        ] {
            fs::write(this.dir().join(name), text).unwrap();
        }
        let line = format!(
            "--data-dir data --listen-client-urls http://{data} --advertise-client-urls http://{data} \
             --listen-peer-urls http://{peers}"
        );
        this.daemon("etcd", &line);
        let services = if loopback.is_ipv4() { "10.96.0.0/16" } else { "fd96::/112" };
        let line = format!(
            "--etcd-servers http://{data} --bind-address {loopback} --advertise-address {loopback} \
             --secure-port {} --cert-dir certificates --token-auth-file tokens \
             --service-account-issuer https://kubernetes.default.svc \
             --service-account-key-file public.pem --service-account-signing-key-file key.pem \
             --service-cluster-ip-range {services} --disable-admission-plugins TaintNodesByCondition",
            api.port()
        );
        this.daemon("kube-apiserver", &line);
        eventually("the API server is ready", PATIENCE, || {
            let log = || fs::read_to_string(this.dir().join("kube-apiserver.log")).unwrap();
            TcpStream::connect(api).map_err(|error| format!("{error}: {}", log()))?;
            let ready = this.kubectl("get --raw /readyz");
            if ready.code == 0 { Ok(()) } else { Err(ready.err) }
        });
        this
    }

    /// The folder in which its programs run. It has the file `kubeconfig`.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A command that knows no other cluster than this one.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = command(program, self.dir(), &[]);
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH"));
        command.env("HOME", self.dir()).env("KUBECONFIG", self.dir().join("kubeconfig"));
        command
    }

    /// Starts a program that runs as long as the server, with its log in the folder.
    pub(crate) fn daemon(&mut self, program: &str, line: &str) {
        let log = File::create(self.dir().join(format!("{program}.log"))).unwrap();
        let mut command = self.command(program);
        command.args(line.split_whitespace()).stdout(Stdio::null()).stderr(log);
        self.daemons.push(Running::start(&mut command));
    }

    pub(crate) fn kubectl(&self, line: &str) -> Finished {
        finish(self.command("kubectl").args(line.split_whitespace()))
    }
}
