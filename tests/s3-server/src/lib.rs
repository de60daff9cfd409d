//! A bucket in memory behind loopback HTTP. A test replaces its behaviour, to play stores that differ from Amazon's.
//! It checks no signatures: the tests in `tests/tier.rs` do, against the real server.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use percent_encoding::percent_decode_str;

type Pairs = BTreeMap<String, String>;

/// Keys in one page of a listing.
pub const PAGE: usize = 10;

#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The index of the endpoint that received it.
    pub endpoint: usize,
    pub method: String,
    pub path: String,
    pub query: Pairs,
    pub headers: Pairs,
    pub body: Arc<Vec<u8>>,
}

impl Request {
    pub fn key(&self) -> &str {
        self.path.strip_prefix("/b/").unwrap_or_default()
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub fn is_listing(&self) -> bool {
        self.query.contains_key("list-type")
    }
}

/// Status 0 closes the connection instead.
#[derive(Default)]
pub struct Response {
    pub status: u16,
    pub headers: Pairs,
    pub body: Vec<u8>,
}

pub fn ok(body: impl Into<Vec<u8>>) -> Response {
    Response { status: 200, headers: Pairs::new(), body: body.into() }
}

pub fn error(status: u16, code: &str, message: &str) -> Response {
    Response { status, ..ok(format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>")) }
}

#[derive(Clone, Default)]
pub struct Object {
    pub data: Vec<u8>,
    /// Its ETag, metadata and storage class.
    pub headers: Pairs,
}

#[derive(Default)]
pub struct Bucket {
    pub objects: BTreeMap<String, Object>,
    /// The headers and parts of each unfinished upload.
    pub uploads: BTreeMap<String, (Pairs, BTreeMap<u32, Vec<u8>>)>,
    writes: u32,
}

impl Bucket {
    pub fn put(&mut self, key: &str, data: &[u8], headers: &Pairs) -> String {
        self.writes += 1;
        let etag = format!("\"e{}\"", self.writes);
        let mut headers = headers.clone();
        headers.retain(|name, _| name.contains("-meta-") || name == "x-amz-storage-class");
        headers.insert("etag".into(), etag.clone());
        headers.insert("x-goog-generation".into(), self.writes.to_string());
        self.objects.insert(key.into(), Object { data: data.to_vec(), headers });
        etag
    }

    /// Answers as Amazon S3 or the XML API of Google Cloud Storage does.
    pub fn answer(&mut self, request: &Request) -> Response {
        let key = request.key();
        let creates = request.header("if-none-match") == "*" || request.header("x-goog-if-generation-match") == "0";
        let differs = |condition: &str, header: &str| {
            let found = self.objects.get(key).map(|object| &object.headers[header]);
            !creates && request.headers.get(condition).is_some_and(|wanted| found != Some(wanted))
        };
        let is_outdated = differs("if-match", "etag") || differs("x-goog-if-generation-match", "x-goog-generation");
        match request.method.as_str() {
            _ if request.is_listing() => self.list(&request.query),
            "POST" if creates && self.objects.contains_key(key) => error(412, "PreconditionFailed", ""),
            _ if request.query.contains_key("uploads") || request.query.contains_key("uploadId") => {
                self.upload(request)
            }
            "PUT" if is_outdated || creates && self.objects.contains_key(key) => error(412, "PreconditionFailed", ""),
            "PUT" => {
                Response { headers: [("etag".into(), self.put(key, &request.body, &request.headers))].into(), ..ok("") }
            }
            "DELETE" => {
                self.objects.remove(key);
                Response { status: 204, ..ok("") }
            }
            _ => self.get(request),
        }
    }

    fn get(&self, request: &Request) -> Response {
        let Some(Object { data, mut headers }) = self.objects.get(request.key()).cloned() else {
            return error(404, "NoSuchKey", "");
        };
        if request.method == "GET"
            && headers.contains_key("x-amz-storage-class")
            && !headers.contains_key("x-amz-restore")
        {
            return error(403, "InvalidObjectState", "");
        }
        headers.insert("last-modified".into(), "Thu, 01 Jan 2026 00:00:00 GMT".into());
        let Some((first, last)) = request.header("range").trim_start_matches("bytes=").split_once('-') else {
            return Response { headers, ..ok(data) };
        };
        let (first, end) = (first.parse::<usize>().unwrap(), data.len().min(last.parse::<usize>().unwrap() + 1));
        if first >= end {
            return error(416, "InvalidRange", "");
        }
        headers.insert("content-range".into(), format!("bytes {first}-{}/{}", end - 1, data.len()));
        Response { status: 206, headers, body: data[first..end].to_vec() }
    }

    fn upload(&mut self, request: &Request) -> Response {
        let Some(id) = request.query.get("uploadId") else {
            self.writes += 1;
            self.uploads.insert(self.writes.to_string(), (request.headers.clone(), BTreeMap::new()));
            return ok(format!("<Result><UploadId>{}</UploadId></Result>", self.writes));
        };
        let Some((headers, mut parts)) = self.uploads.remove(id) else { return error(404, "NoSuchUpload", "") };
        match request.method.as_str() {
            "PUT" => {
                parts.insert(request.query["partNumber"].parse().unwrap(), request.body.to_vec());
                self.uploads.insert(id.clone(), (headers, parts));
                Response { headers: [("etag".into(), "\"part\"".into())].into(), ..ok("") }
            }
            "POST" => {
                let etag = self.put(request.key(), &parts.into_values().collect::<Vec<_>>().concat(), &headers);
                ok(format!("<Result><ETag>{etag}</ETag></Result>"))
            }
            _ => Response { status: 204, ..ok("") },
        }
    }

    fn list(&self, query: &Pairs) -> Response {
        let text = |name: &str| query.get(name).map_or("", String::as_str);
        let wanted =
            |(key, _): &(&String, &Object)| key.starts_with(text("prefix")) && key.as_str() > text("start-after");
        let first: usize = text("continuation-token").parse().unwrap_or(0);
        let found: Vec<_> = self.objects.iter().filter(wanted).skip(first).collect();
        let count = text("max-keys").parse().unwrap_or(PAGE);
        let mut xml = format!("<ListBucketResult><IsTruncated>{}</IsTruncated>", found.len() > count);
        if found.len() > count {
            xml += &format!("<NextContinuationToken>{}</NextContinuationToken>", first + count);
        }
        for (key, Object { data, headers }) in found.into_iter().take(count) {
            let key: String =
                key.chars().map(|c| if c < '.' { format!("&#{};", c as u32) } else { c.into() }).collect();
            let class = headers.get("x-amz-storage-class").map_or("STANDARD", String::as_str);
            xml += &format!(
                "<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>{}</ETag>\
                 <Size>{}</Size><StorageClass>{class}</StorageClass></Contents>",
                headers["etag"],
                data.len()
            );
        }
        ok(xml + "</ListBucketResult>")
    }
}

type Quirk = Box<dyn FnMut(Request, &mut Bucket) -> Response + Send>;

pub struct State {
    pub bucket: Bucket,
    pub requests: Vec<Request>,
    /// While this is set, the responses to parts of uploads are held back.
    pub holds_parts: bool,
    quirk: Quirk,
}

/// The bucket `b`, served at several endpoints.
pub struct Mock {
    pub endpoints: Vec<String>,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub fn start(endpoints: usize) -> Self {
        let quirk: Quirk = Box::new(|request, bucket| bucket.answer(&request));
        let state = State { bucket: Bucket::default(), requests: Vec::new(), holds_parts: false, quirk };
        let state = Arc::new(Mutex::new(state));
        let listen = |endpoint| {
            let (listener, state) = (TcpListener::bind("127.0.0.1:0").unwrap(), state.clone());
            let url = format!("http://{}", listener.local_addr().unwrap());
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let state = state.clone();
                    std::thread::spawn(move || serve(endpoint, &stream, &state));
                }
            });
            url
        };
        Self { endpoints: (0..endpoints).map(listen).collect(), state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Replaces the store's behaviour, and forgets the requests so far.
    pub fn quirk(&self, quirk: impl FnMut(Request, &mut Bucket) -> Response + Send + 'static) {
        let mut state = self.state();
        state.quirk = Box::new(quirk);
        state.requests.clear();
    }

    pub fn put(&self, key: &str, data: &str) {
        self.state().bucket.put(key, data.as_bytes(), &Pairs::new());
    }

    pub fn data(&self, key: &str) -> Vec<u8> {
        self.state().bucket.objects[key].data.clone()
    }

    pub fn count(&self, wanted: impl Fn(&Request) -> bool) -> usize {
        self.state().requests.iter().filter(|request| wanted(request)).count()
    }
}

fn serve(endpoint: usize, mut stream: &TcpStream, state: &Mutex<State>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut reader = BufReader::new(stream);
    loop {
        let request = read_request(endpoint, &mut reader)?;
        let (has_body, is_part) = (request.method != "HEAD", request.query.contains_key("partNumber"));
        let response = {
            let State { bucket, requests, quirk, .. } = &mut *state.lock().unwrap();
            requests.push(Request { body: Arc::default(), ..request.clone() });
            quirk(request, bucket)
        };
        while is_part && state.lock().unwrap().holds_parts {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        if response.status == 0 {
            return None;
        }
        let mut head = format!("HTTP/1.1 {} Status\r\ncontent-length: {}\r\n", response.status, response.body.len());
        response.headers.iter().for_each(|(name, value)| head += &format!("{name}: {value}\r\n"));
        stream.write_all((head + "\r\n").as_bytes()).ok()?;
        stream.write_all(if has_body { &response.body } else { b"" }).ok()?;
    }
}

fn read_request(endpoint: usize, reader: &mut BufReader<&TcpStream>) -> Option<Request> {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let lines: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let mut words = lines.first()?.split(' ');
    let (method, target) = (words.next()?.to_owned(), words.next()?);
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = query.split('&').filter_map(|pair| pair.split_once('='));
    let query = query.map(|(name, value)| (decode(name), decode(&value.replace('+', " ")))).collect();
    let headers = lines[1..].iter().filter_map(|line| line.split_once(": "));
    let headers: Pairs = headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect();
    let mut body = vec![0; headers.get("content-length").map_or(Some(0), |length| length.parse().ok())?];
    reader.read_exact(&mut body).ok()?;
    Some(Request { endpoint, method, path: decode(path), query, headers, body: Arc::new(body) })
}
