//! Accesses the Kubernetes API through `kubectl proxy`, because running `kubectl` for every query
//! would be too slow.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};

use serde_json::Value;
use support::cluster::PATIENCE;

/// The elements of an array that may be absent.
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
pub(super) fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// A pod behind a service.
pub(super) struct Endpoint {
    pub(super) pod: String,
    pub(super) ip: IpAddr,
    ports: Value,
}

impl Endpoint {
    /// Where the service's port of this name leads.
    pub(super) fn port(&self, name: &str) -> SocketAddr {
        let port = list(&self.ports).iter().find(|port| port["name"] == name).expect(name);
        SocketAddr::new(self.ip, port["port"].as_u64().unwrap().try_into().unwrap())
    }
}

#[derive(Clone, Copy)]
pub(super) struct Api(pub(super) SocketAddr);

impl Api {
    /// A relative path begins at the namespace `default`. An error is an object of the kind `Status`.
    pub(super) fn call(self, method: &str, path: &str, body: &Value) -> Value {
        let base = if path.starts_with('/') { "" } else { "/api/v1/namespaces/default/" };
        let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = format!(
            "{method} {base}{path} HTTP/1.0\r\nHost: localhost\r\n\
             Content-Type: application/{format}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(self.0).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).expect(&answer)
    }

    #[track_caller]
    pub(super) fn get(self, path: &str) -> Value {
        let found = self.call("GET", path, &Value::Null);
        assert_ne!(found["kind"], "Status", "{found}");
        found
    }

    pub(super) fn create(self, path: &str, object: &Value) {
        let made = self.call("POST", path, object);
        assert_ne!(made["kind"], "Status", "{made}");
    }

    /// The pods to which a service leads now.
    pub(super) fn endpoints(self, service: &str) -> Vec<Endpoint> {
        let slices = self.get(&format!(
            "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name={service}"
        ));
        let mut all = Vec::new();
        for slice in list(&slices["items"]) {
            let ready =
                list(&slice["endpoints"]).iter().filter(|it| it["conditions"]["ready"] == true);
            all.extend(ready.map(|it| Endpoint {
                pod: text(&it["targetRef"]["name"]).to_owned(),
                ip: text(&it["addresses"][0]).parse().unwrap(),
                ports: slice["ports"].clone(),
            }));
        }
        all
    }
}
