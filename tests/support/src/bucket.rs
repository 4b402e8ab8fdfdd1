//! Provides an S3-compatible bucket for tests, if SeaweedFS is installed.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::cluster::PATIENCE;
use super::ports::free_port;
use super::{Running, eventually, has, http};

/// The password of the bucket's only user. It must not be seen anywhere.
pub const SECRET: &str = "kept-to-itself";

/// The service. It ends when this is dropped.
#[derive(Debug)]
pub struct Bucket {
    child: Running,
    command: Command,
    dir: TempDir,
    s3: SocketAddr,
}

impl Bucket {
    /// Starts the service with the empty bucket `backups`. `None`, and a loud word, without one.
    pub fn start() -> Option<Bucket> {
        if !has(&["weed"], "backups in a bucket") {
            return None;
        }
        let dir = TempDir::new().unwrap();
        let users = serde_json::json!({ "identities": [{
            "name": "store",
            "credentials": [{ "accessKey": "store", "secretKey": SECRET }],
            "actions": ["Read:backups", "Write:backups", "List:backups", "List:missing"],
        }] });
        fs::write(dir.path().join("users.json"), users.to_string()).unwrap();
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let [s3, files] = [free_port(), free_port()].map(local);
        let mut command = Command::new("weed");
        command.current_dir(dir.path()).args(["server", "-dir=.", "-ip=127.0.0.1", "-s3"]);
        command.args(["-s3.config=users.json", "-s3.iam=false", "-s3.port.iceberg=0"]);
        command.args([format!("-s3.port={}", s3.port()), format!("-filer.port={}", files.port())]);
        let others = ["master.port", "volume.port"].into_iter().map(str::to_owned);
        let inner = ["master", "volume", "filer", "s3"].map(|part| format!("{part}.port.grpc"));
        command.args(others.chain(inner).map(|name| format!("-{name}={}", free_port())));
        command.args(["-master.telemetry=false", "-master.volumeSizeLimitMB=64"]);
        let log = fs::File::create(dir.path().join("log")).unwrap();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = Running::start(&mut command);
        let bucket = Bucket { child, command, dir, s3 };
        let ask = |request: &str, body: &str, status: u16| {
            eventually(request, PATIENCE, || {
                let length = body.len();
                let request = format!(
                    "{request} HTTP/1.1\r\nHost: {files}\r\nContent-Length: {length}\r\n\r\n{body}"
                );
                let reply = http::send(files, request.as_bytes()).map_err(|it| it.to_string())?;
                if reply.status == status { Ok(()) } else { Err(format!("{reply:?}")) }
            });
        };
        ask("POST /buckets/backups/", "", 201);
        // A new service holds its first or second upload for up to 20 s, until it has made its volumes.
        (0..3).for_each(|_| ask("PUT /buckets/backups/probe", "probe", 201));
        ask("DELETE /buckets/backups/probe", "", 204);
        eventually("it can be reached", PATIENCE, || {
            http::get(s3, "/").map(drop).map_err(|error| bucket.log(&error.to_string()))
        });
        Some(bucket)
    }

    /// The service is out of reach, until [`Self::go_on`].
    pub fn stop(&mut self) {
        self.child.kill9();
    }

    pub fn go_on(&mut self) {
        self.child = Running::start(&mut self.command);
    }

    fn log(&self, why: &str) -> String {
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        format!("{why}\n{log}")
    }

    /// The variables with which a program finds the bucket.
    pub fn variables(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.s3)),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", "store".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ]
    }
}
