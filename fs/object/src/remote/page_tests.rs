use super::*;

fn page(head: &str, keys: &[&str]) -> Page {
    let items: Vec<String> = keys.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>")).collect();
    let document = format!("<?xml version=\"1.0\"?>\n<ListBucketResult>{head}{}</ListBucketResult>", items.concat());
    Page::parse(Kind::S3, document.as_bytes()).unwrap()
}

fn more(token: &str) -> String {
    format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>")
}

fn keys(entries: &[Entry]) -> Vec<&str> {
    entries.iter().map(|entry| entry.key.as_str()).collect()
}

#[test]
fn keys_are_kept_exactly() {
    let odd = page("", &[" a &amp; b ", "a//b", "Icon&#13;", "raw\r", "&#x1;&#0;", "<![CDATA[<x>]]>", "a+%20"]);
    assert_eq!(keys(&odd.entries), [" a & b ", "a//b", "Icon\r", "raw\r", "\u{1}\0", "<x>", "a+%20"]);
    assert_eq!(keys(&page("<EncodingType>url</EncodingType>", &["a+b%2B%0D"]).entries), ["a b+\r"]);
}

#[test]
fn azure_pages_have_encoded_names_directories_and_tiers() {
    let document = "\u{feff}<EnumerationResults><Blobs>\
        <Blob><Name Encoded=\"true\">a%01</Name><Properties><Etag>0x8D</Etag><Content-Length>7</Content-Length>\
        <Last-Modified>Thu, 01 Jan 1970 00:01:00 GMT</Last-Modified><AccessTier>Archive</AccessTier></Properties></Blob>\
        <Blob><Name>d</Name><Properties><ResourceType>directory</ResourceType></Properties></Blob>\
        </Blobs><NextMarker/></EnumerationResults>";
    let page = Page::parse(Kind::Azure, document.as_bytes()).unwrap();
    let (etag, mtime) = ("\"0x8D\"".to_owned(), Timestamp { secs: 60, nanos: 0 });
    assert_eq!(page.entries[0], Entry { key: "a\u{1}".into(), size_bytes: Some(7), etag, mtime, archive_class: true });
    assert_eq!((page.entries[1].key.as_str(), page.truncated), ("d/", false));
}

#[test]
fn a_cut_or_foreign_document_is_never_an_empty_listing() {
    let cause = |body: &str| Page::parse(Kind::S3, body.as_bytes()).unwrap_err().cause;
    assert_eq!(cause(""), Cause::Unreachable);
    assert_eq!(cause("<ListBucketResult><Contents><Key>a</Key></Contents>"), Cause::Unreachable);
    assert_eq!(cause("<Error><Code>InternalError</Code></Error>"), Cause::Unreachable);
    assert_eq!(cause("<html><body>Sign in<br></body></html>"), Cause::Rejected);
    assert_eq!(cause("<ListAllMyBucketsResult></ListAllMyBucketsResult>"), Cause::Rejected);
}

#[test]
fn a_page_without_a_token_continues_after_its_last_key() {
    let mut pager = Pager::new();
    pager.advance(page(&more(""), &["a", "b"])).unwrap();
    assert_eq!(pager.next, Some(Cursor::After("b".into())));
    assert_eq!(keys(&pager.advance(page(&more("t"), &["b", "c"])).unwrap()), ["c"]);
    assert_eq!(pager.advance(page(&more("u"), &[])).unwrap(), []);
    pager.advance(page("<IsTruncated>false</IsTruncated>", &["d"])).unwrap();
    assert_eq!(pager.next, None);
}

#[test]
fn a_store_that_does_not_advance_is_an_error() {
    let fails = |pages: &[(&str, &[&str])]| {
        let mut pager = Pager::new();
        pages.iter().cycle().take(20).any(|(token, keys)| pager.advance(page(&more(token), keys)).is_err())
    };
    assert!(fails(&[("", &[])]));
    assert!(fails(&[("", &["a", "b"])]));
    assert!(fails(&[("t", &[])]));
    assert!(fails(&[("t", &["a"]), ("u", &["a"])]));
    assert!(fails(&[("t", &[]), ("u", &[]), ("v", &[])]));
}
