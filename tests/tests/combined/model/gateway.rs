//! Objects of the S3 gateway, which are the same files. Each request has a gateway of its own, which is then stopped.

use std::fs;

use super::Run;

/// `s3 PATH CURL-FLAG...` sends a request for a key.
const GATEWAY: &str = r#"
chmod -R a+rwX $M/data; sync $M/data
forebay-s3 --hosts $HOSTS --key $KEY --listen 127.0.0.1:7480 --plain-http </dev/null &>>$LOG/forebay-s3.log &
trap "kill $!; wait" EXIT; within 60 curl -sf -o /dev/null http://127.0.0.1:7480/-/ready
s3() {
    curl -sS --fail-with-body --aws-sigv4 aws:amz:us-east-1:s3 --user $(cat $T/s3-key) -H x-amz-content-sha256:UNSIGNED-PAYLOAD \
        "http://127.0.0.1:7480/data/$1" "${@:2}"
}
"#;

impl Run {
    pub(super) fn add_bucket(&self) {
        self.shell(0, r#"fb s3 bucket add data demo/data; field 'j["id"] + ":" + j["secret"]' s3 key create --user alice >$T/s3-key"#);
    }

    fn through_gateway(&mut self, script: &str) {
        let node = self.below(2);
        self.shell(node, &format!("{GATEWAY}{script}"));
    }

    /// An existing file, or a new one.
    fn key(&mut self) -> String {
        if self.below(2) == 0 { self.file() } else { format!("{}/{}", self.directory(), self.new_name("f")) }
    }

    pub(super) fn put_object(&mut self) {
        let (key, data) = (self.key(), self.noise());
        fs::write(self.lab.shared().join("body"), &data).unwrap();
        self.through_gateway(&format!("s3 {key} -T $T/body"));
        self.live.insert(key, data);
    }

    pub(super) fn upload_parts(&mut self) {
        let (key, last, len) = (self.key(), self.noise(), (5 << 20) + self.below(100_000));
        let first = self.numbers.bytes(len);
        fs::write(self.lab.shared().join("part1"), &first)
            .and_then(|()| fs::write(self.lab.shared().join("part2"), &last))
            .unwrap();
        self.through_gateway(&format!(
            r#"id=$(s3 '{key}?uploads=' -X POST | grep -oP '(?<=<UploadId>)\w+') parts=
for number in 1 2; do
    s3 "{key}?partNumber=$number&uploadId=$id" -T $T/part$number
    parts+="<Part><PartNumber>$number</PartNumber><ETag>\"$(md5sum <$T/part$number | cut -c -32)\"</ETag></Part>"
done
s3 "{key}?uploadId=$id" -d "<CompleteMultipartUpload>$parts</CompleteMultipartUpload>" | grep '<ETag>'"#
        ));
        self.live.insert(key, [first, last].concat());
    }

    pub(super) fn get_object(&mut self) {
        let key = self.file();
        self.through_gateway(&format!("s3 {key} -o $T/body"));
        assert!(fs::read(self.lab.shared().join("body")).unwrap() == self.live[&key], "{key} differs");
    }
}
