use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use forebay_wire::store::Endpoint;
use object_store::client::HttpRequestBody;

use super::*;

/// Answers as Google does for an object with `Content-Encoding: gzip`.
fn serve_once(listener: &TcpListener) {
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    let head: Vec<String> = (&mut stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let reply = match head.iter().any(|line| line == "accept-encoding: gzip") {
        true => "206 Partial\r\ncontent-encoding: gzip\r\ncontent-range: bytes 1-2/4\r\nconnection: close\r\n\r\nzz",
        false => "200 OK\r\nconnection: close\r\n\r\ndecompressed",
    };
    write!(stream.get_mut(), "HTTP/1.1 {reply}").unwrap();
}

#[tokio::test]
async fn a_range_of_a_gzip_object_is_read_as_it_is_stored() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || [(); 2].map(|()| serve_once(&listener)));
    let settings =
        StoreSettings { endpoints: vec![Endpoint { url: url.clone(), weight: 1 }], ..StoreSettings::default() };
    for (accepts_gzip, expected) in [(true, Some(Bytes::from("zz"))), (false, None)] {
        let request = http::Request::get(format!("{url}/bucket/key")).header(RANGE, "bytes=1-2");
        let transport = Transport::to_store(&settings, accepts_gzip).unwrap();
        let response = transport.send(request.body(HttpRequestBody::empty()).unwrap()).await;
        assert_eq!(response.ok().map(|(_, body)| body), expected);
    }
}
