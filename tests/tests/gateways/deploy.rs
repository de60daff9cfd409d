//! `forebay-site bootstrap`, as the CloudFormation template and the Ansible role call it.

use std::process::Command;

use forebay_tests::{Cluster, Node};

use super::*;

/// Prepares a machine: stand-ins for `aws` and for the systemd that the lab lacks.
const MACHINE: &str = r#"
mount -t tmpfs state /var/lib; mkdir -p /var/lib/forebay /run/{stubs,units} /etc/forebay
cat >/run/stubs/aws <<'END'
#!/bin/bash -e
case "$*" in
    's3 cp --region us-east-1 s3://packages/forebay.tar.gz -') tar -czT /dev/null ;;
    'secretsmanager get-secret-value --region us-east-1 --secret-id arn:key --query SecretString --output text') printf '%064x\n' 77 ;;
    *) exit 252 ;;
esac
END
cat >/run/stubs/systemctl <<'END'
#!/bin/bash -e
value() { sed -n "s/^$1=//p" ${2:-/etc/systemd/system/$unit}; }
unit=${*: -1}
case "$*" in
    daemon-reload) exit ;;
    'is-active --quiet '*) exec test -e /run/units/$unit ;;
    'enable --now forebayd@main.service')
        setsid forebayd --dir /var/lib/forebay/main $(value FOREBAYD_OPTIONS /etc/forebay/forebayd-main.env) \
            </dev/null &>/run/lab/log/$HOSTNAME-new-host.txt &
        until grep -qs listening /run/lab/log/$HOSTNAME-new-host.txt; do kill -0 $!; sleep 0.1; done ;;
    'enable --now '*.mount) mkdir -p $(value Where); mount -t forebay $(value What) $(value Where) -o $(value Options),log=/dev/null ;;
    'enable --now '*.timer) test -e /etc/systemd/system/${unit%timer}service ;;
    *) exit 1 ;;
esac
touch /run/units/$unit
END
chmod +x /run/stubs/*
"#;

fn shell(node: &Node, script: &str) -> String {
    let script = format!("PATH=/run/stubs:$PATH D={}\n{script}", paths::DISK);
    let done = node.command("/bin/bash").args(["-euo", "pipefail", "-c", &script]).deadline(SOON).output().unwrap();
    assert!(done.status.success(), "{}: {}{}", node.name(), done.stdout, done.stderr);
    done.stdout
}

fn on_all(nodes: &[Node], script: &str) -> Vec<String> {
    std::thread::scope(|scope| {
        let runs: Vec<_> = nodes.iter().rev().map(|node| scope.spawn(move || shell(node, script))).collect();
        runs.into_iter().rev().map(|run| run.join().unwrap()).collect()
    })
}

/// The template's user data, as `Fn::Sub` makes it from these values.
fn user_data(values: &[(&str, &str)]) -> String {
    let template = std::fs::read_to_string(paths::workspace().join("site-config/deploy/cloudformation.yaml")).unwrap();
    let lines = template.lines().skip_while(|line| !line.ends_with("Fn::Base64: !Sub |")).skip(1);
    let script: String =
        lines.map_while(|line| line.strip_prefix("            ")).map(|line| format!("{line}\n")).collect();
    let script = values.iter().fold(script, |script, (name, value)| script.replace(&format!("${{{name}}}"), value));
    assert!(!script.replace("${!", "").contains("${"), "{script}");
    script.replace("${!", "${")
}

#[test]
fn the_user_data_of_the_template_gives_a_mount_of_an_uploaded_snapshot() {
    let names: Vec<String> = (1..=7).map(|number| format!("cloud{number}")).collect();
    let lab =
        names.iter().fold(Lab::builder().storage_hosts(1).node("c1"), |lab, name| lab.node(name)).start().unwrap();
    let cluster =
        Cluster::start(&lab, &ClusterSettings { code: "1+0".into(), hosts: 1, shards: 1, ..settings() }).unwrap();
    let (home, nodes): (Node, Vec<Node>) = (lab.node("c1"), names.iter().map(|name| lab.node(name)).collect());
    cluster.mount(&home).unwrap();
    let flags = format!("--endpoint http://{}:9000 --credentials {}/keys", home.address(), paths::SHARED);
    let upload = format!(
        r#"
mkdir $COLD/{{home,cloud}}; (umask 077; printf '[default]\naws_access_key_id=id\naws_secret_access_key=secret\n' >$T/keys)
setsid forebay-s3-server --root $COLD --listen 0.0.0.0:9000 --access-key id --secret-key secret </dev/null &>/dev/null &
noise $T/data 3M; cp $T/data $M/data; within 60 fb fs tier attach demo cold s3://home {flags} &>/dev/null
fb fs snapshot create demo first >/dev/null; field 'j["locator"]' fs snapshot upload demo first"#
    );
    let locator = script::run(&cluster, &home, &upload, SOON).unwrap();
    for (node, number) in nodes.iter().zip(11..) {
        let link = format!("$(ip -o address show to {} | cut -d ' ' -f 2)", node.address());
        shell(node, &format!("{MACHINE}ip address add 10.250.0.{number}/24 dev {link}"));
    }
    let script = user_data(&[
        ("AWS::Region", "us-east-1"),
        ("PackageBucket", "packages"),
        ("PackageKey", "forebay.tar.gz"),
        ("ClusterKey", "arn:key"),
        ("Locator", locator.trim()),
        ("Network", "10.250.0"),
        ("Drives", &format!("{}/drive:256MiB", paths::DISK)),
        ("Bucket", "cloud"),
        ("UploadEvery", "6h"),
        ("StoreFlags", &flags),
    ]);
    let said = on_all(&nodes, &script);
    assert_eq!(said.iter().map(|said| said.contains("created cluster")).position(|did| did), Some(0), "{said:?}");
    assert_eq!(said.concat().matches("created cluster").count(), 1);
    shell(
        &nodes[6],
        &format!("cmp {}/data /mnt/forebay/data; echo new >/mnt/forebay/new; sync -f /mnt/forebay", paths::SHARED),
    );
    assert!(on_all(&nodes, &script).iter().all(|said| said == "cluster 'forebay' is ready; changes: 0\n"));
    let timer =
        "eval \"$(sed -n 's/^ExecStart=//; s/[$][$]/$/g; s/%%/%/gp' /etc/systemd/system/forebay-upload.service)\"";
    assert!(shell(&nodes[0], timer).contains("s3://cloud/"));
    let refused = "forebay-site bootstrap --peers 10.250.0.11 --drives $D/drive:1G 2>&1 && exit 1; forebay-site bootstrap \
                   --peers 10.250.0.12 --ec 1+0 --drives \"$D/none*\" 2>&1 || true";
    let refusals = shell(&nodes[1], refused);
    assert!(refusals.contains("0 addresses of this machine") && refusals.contains("matches nothing"), "{refusals}");
    let other = "bootstrap() { forebay-site bootstrap --peers 10.250.0.11 --drives /drive:1G \"$@\" 2>&1 || true; }; \
                 bootstrap; bootstrap --ec 1+0 --tier s3://other --download s3://home/none --upload-every 2m \
                 --peers 10.250.0.99; bootstrap --ec 1+0 --tier s3://other -- --regoin x";
    let said = shell(&nodes[0], other);
    assert!(said.contains("needs 6 peers") && said.contains("the flags after --"), "{said}");
    for flag in ["--ec", "--tier", "--drives", "--download", "--upload-every", "--peers"] {
        assert!(said.contains(&format!("{flag} is not applied")), "{said}");
    }
}

fn tool(name: &str) -> std::path::PathBuf {
    let path = paths::build_dir().join("deploy-tools/bin").join(name);
    assert!(path.exists(), "run tests/python-tools deploy-tools first");
    path
}

#[test]
fn long_the_template_passes_cfn_lint() {
    let done = Command::new(tool("cfn-lint"))
        .arg(paths::workspace().join("site-config/deploy/cloudformation.yaml"))
        .output()
        .unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
}

#[test]
fn long_a_second_play_of_the_ansible_role_changes_nothing() {
    tool("ansible-playbook");
    let lab = Lab::builder().storage_hosts(0).node("cloud1").start().unwrap();
    let mut copy = Command::new("cp");
    assert!(
        copy.arg("-r")
            .arg(paths::workspace().join("site-config/deploy/ansible"))
            .arg(lab.shared().join("roles"))
            .status()
            .unwrap()
            .success()
    );
    let plays = format!(
        r#"{MACHINE}
cd {shared}; forebay cluster keygen key; tools={bin}/deploy-tools/bin
echo "[{{hosts: all, gather_facts: false, roles: [forebay], vars: {{forebay_key_file: {shared}/key, forebay_drives: '$D/drive:256MiB',
    forebay_flags: [--ec, 1+0, --shards, '2', --mount], ansible_python_interpreter: /usr/bin/python3,
    ansible_remote_tmp: /run/ansible, ansible_async_dir: /run/ansible}}}}]" >play.yml
for _ in 1 2; do
    HOME=/run LC_ALL=C.UTF-8 $tools/python $tools/ansible-playbook -c local -i cloud1, play.yml </dev/null | tee /dev/stderr | grep -o 'changed=.'
done
findmnt /mnt/forebay >&2"#,
        shared = paths::SHARED,
        bin = paths::BIN
    );
    assert_eq!(shell(&lab.node("cloud1"), &plays).lines().skip(1).collect::<Vec<_>>(), ["changed=2", "changed=0"]);
}
