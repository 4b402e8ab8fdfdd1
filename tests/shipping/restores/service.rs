//! A minimal Amazon S3 service on loopback, with fault injection.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// Names and contents.
pub(super) type Objects = BTreeMap<String, Vec<u8>>;

/// Few, so that listings have several pages.
const KEYS_IN_A_PAGE: usize = 5;

pub(super) struct Request {
    pub(super) method: String,
    /// Empty for the bucket itself.
    pub(super) key: String,
    pub(super) query: BTreeMap<String, String>,
    pub(super) headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// This status and body, instead of the answer.
    Answer(u16, &'static str),
    /// The connection ends in the middle of the answer.
    Cut,
}

type Rule = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

struct Shared {
    objects: Objects,
    parts: BTreeMap<u32, Vec<u8>>,
    rule: Rule,
}

/// It has the one bucket `b`.
pub(super) struct Service {
    address: SocketAddr,
    shared: Arc<Mutex<Shared>>,
}

impl Service {
    pub(super) fn start(objects: Objects) -> Service {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Shared { objects, parts: BTreeMap::new(), rule: Box::new(|_| None) };
        let shared = Arc::new(Mutex::new(shared));
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(shared) = weak.upgrade() else { return };
                // A client may be killed at any time.
                let _ = serve(stream, &shared);
            }
        });
        Service { address, shared }
    }

    /// From now on, `rule` decides which requests fail.
    pub(super) fn fails(&self, rule: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.shared.lock().unwrap().rule = Box::new(rule);
    }

    pub(super) fn objects(&self) -> Objects {
        self.shared.lock().unwrap().objects.clone()
    }

    /// With an address and credentials, a program asks nobody else.
    pub(super) fn variables(&self) -> [(&'static str, String); 5] {
        let url = format!("http://{}", self.address);
        [
            ("AWS_ENDPOINT_URL", url.clone()),
            ("AWS_ENDPOINT_URL_S3", url),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", "store".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "hush".to_owned()),
        ]
    }
}

fn read(stream: &TcpStream) -> io::Result<Request> {
    let mut reader = BufReader::new(stream);
    let head = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head: Vec<_> = head.collect();
    let mut words = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.split(' ');
    let method = words.next().unwrap().to_owned();
    let target = words.next().unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pair = |text: &str, between| {
        let (name, value) = text.split_once(between).unwrap_or((text, ""));
        (name.to_lowercase(), value.trim().replace("%2F", "/"))
    };
    let headers: BTreeMap<_, _> = head[1..].iter().map(|line| pair(line, ':')).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |text| text.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let key = path.strip_prefix("/b/").unwrap_or_default().to_owned();
    Ok(Request {
        method,
        key,
        query: query.split('&').map(|one| pair(one, '=')).collect(),
        headers,
        body,
    })
}

fn serve(mut stream: TcpStream, shared: &Mutex<Shared>) -> io::Result<()> {
    let request = read(&stream)?;
    let mut shared = shared.lock().unwrap();
    let fault = (shared.rule)(&request);
    let (status, headers, body) = match fault {
        Some(Fault::Answer(status, body)) => (status, String::new(), body.into()),
        Some(Fault::Cut) | None => shared.answer(&request),
    };
    drop(shared);
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\nETag: \"1\"\r\n\
         Last-Modified: Sun, 01 Mar 2026 12:00:00 GMT\r\n{headers}\r\n",
        body.len()
    )?;
    match fault {
        _ if request.method == "HEAD" => Ok(()),
        Some(Fault::Cut) => stream.write_all(&body[..body.len() / 2]),
        _ => stream.write_all(&body),
    }
}

impl Shared {
    /// The status, further headers, and the body.
    fn answer(&mut self, request: &Request) -> (u16, String, Vec<u8>) {
        let Request { method, key, query, headers, body } = request;
        let checksum = headers.get("x-amz-checksum-sha256");
        let echo =
            checksum.map_or(String::new(), |sum| format!("x-amz-checksum-sha256: {sum}\r\n"));
        let done = |body: &str| (200, echo.clone(), body.as_bytes().to_vec());
        match (method.as_str(), query.contains_key("uploadid")) {
            ("GET", _) if key.is_empty() => done(&self.list(query)),
            ("GET" | "HEAD", _) => {
                let Some(object) = self.objects.get(key) else { return (404, echo, Vec::new()) };
                let Some(range) = headers.get("range") else { return (200, echo, object.clone()) };
                let (from, to) = range.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
                let from = from.parse::<usize>().unwrap();
                let size = object.len();
                if from >= size {
                    return (416, echo, Vec::new());
                }
                let to = to.parse::<usize>().unwrap().min(size - 1);
                (
                    206,
                    format!("Content-Range: bytes {from}-{to}/{size}\r\n"),
                    object[from..=to].to_vec(),
                )
            }
            ("PUT", true) => {
                self.parts.insert(query["partnumber"].parse().unwrap(), body.clone());
                done("")
            }
            ("PUT", false) => {
                self.objects.insert(key.clone(), body.clone());
                done("")
            }
            ("POST", false) => done("<Result><UploadId>1</UploadId></Result>"),
            ("POST", true) => {
                let parts: Vec<_> = std::mem::take(&mut self.parts).into_values().collect();
                self.objects.insert(key.clone(), parts.concat());
                done("<Result><ETag>1</ETag></Result>")
            }
            (_, true) => done(""),
            (_, false) => {
                self.objects.remove(key);
                done("")
            }
        }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let element = |(key, object): (&String, &Vec<u8>)| {
            Some(match key.strip_prefix(prefix)?.split_once('/') {
                Some((folder, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                None => format!(
                    "<Contents><Key>{}</Key><Size>{}</Size>\
                     <LastModified>2026-03-01T12:00:00Z</LastModified></Contents>",
                    key.replace('<', "&lt;").replace('\u{1}', "&#x1;"),
                    object.len()
                ),
            })
        };
        let all: Vec<_> = self.objects.iter().filter_map(element).collect();
        let from = query.get("continuation-token").map_or(0, |token| token.parse().unwrap());
        let to = all.len().min(from + KEYS_IN_A_PAGE);
        let more = match to < all.len() {
            true => format!(
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{to}</NextContinuationToken>"
            ),
            false => "<IsTruncated>false</IsTruncated>".to_owned(),
        };
        format!("<ListBucketResult>{more}{}</ListBucketResult>", all[from.min(to)..to].concat())
    }
}
