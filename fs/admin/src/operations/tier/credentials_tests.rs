use super::*;

const SECRET: &str = "hush/+=x";

fn keys(access_key: &str, token: &str) -> StoreAuth {
    let secret = |text: &str| Secret(text.to_owned());
    StoreAuth::Keys { access_key: secret(access_key), secret_key: secret(SECRET), session_token: secret(token) }
}

fn auth(bytes: &[u8], profile: Option<&str>) -> Result<StoreAuth, String> {
    let text = forebay_program::input::text(bytes).map_err(|error| error.to_string())?;
    parse(&text, profile, None).map(|credentials| credentials.auth)
}

#[test]
fn key_pairs_are_read_in_the_forms_that_tools_and_editors_write() {
    for form in [
        "access_key=id\nsecret_key=HUSH",
        "\u{feff}access_key=id\r\nsecret_key=HUSH\r\n",
        "$Env:AWS_ACCESS_KEY_ID=\"id\"\r\n$Env:AWS_SECRET_ACCESS_KEY=\"HUSH\"\r\n",
        "# cold\naccess_key = id # rotated in May\n; old\n\tsecret_key =\u{a0}HUSH ; ok\n",
        "access_key=\"id\" # quoted\nsecret_key='HUSH'\n",
        "access_key=\u{201c}id\u{201d}\nsecret_key=\u{2018}HUSH\u{2019}\n",
        "[default]\naws_access_key_id = id\naws_secret_access_key = HUSH\noutput = json\ns3 =\n  max_queue_size = 1\n",
        "[other]\naws_access_key_id=no\naws_secret_access_key=no\n[Default] # main\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=HUSH",
        "[remote]\ntype = s3\naccess_key_id = id\nsecret_access_key = HUSH\nsession_token =\n",
        "export AWS_ACCESS_KEY_ID=\"id\"\nexport AWS_SECRET_ACCESS_KEY=HUSH\n",
        "export AWS_ACCESS_KEY_ID=id;\nAWS_SECRET_ACCESS_KEY=HUSH; # AWS_ACCESS_KEY_ID=old\n",
        "export AWS_ACCESS_KEY_ID='id' AWS_SECRET_ACCESS_KEY=HUSH\n",
        "export AWS_NOTE='; A_B=' && export AWS_ACCESS_KEY_ID=id;export AWS_SECRET_ACCESS_KEY=\"HUSH\";\n",
        "$Env:AWS_ACCESS_KEY_ID = \"id\"; $Env:AWS_SECRET_ACCESS_KEY = \"HUSH\"\r\n",
        "access_key=id\nsecret_key=HUSH ; secret_key=old\n",
        "---\naccess-key: id\nsecret-key: \"HUSH\"\n",
        "\u{feff}Access key ID,Secret access key\r\nid,HUSH\r\n",
        "User name;Access key ID;Secret access key\n\"cold\";\"id\";\"HUSH\"\n;;\n",
        "User name,Password,Access key ID,Secret access key\ncold,\"a,b\"\"c\nd\",id,HUSH\n",
        "Keys of the cold tier\t\n\t\nAccess key ID\tSecret access key\nid\tHUSH\n",
        r#"{"AccessKey": {"UserName": "cold", "AccessKeyId": "id", "SecretAccessKey": "HUSH"}}"#,
        r#"{"user_id": "cold", "type": "rgw", "keys": [{"access_key": "id", "secret_key": "HUSH"}]}"#,
        r#"{"url": "http://console", "accessKey": "id", "secretKey": "HUSH"}"#,
    ] {
        let text = form.replace("HUSH", SECRET);
        assert_eq!(auth(text.as_bytes(), None), Ok(keys("id", "")), "{form}");
        let wide: Vec<u8> = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'))
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(auth(&wide, None), Ok(keys("id", "")), "UTF-16: {form}");
    }
}

#[test]
fn profiles_and_session_tokens_are_chosen() {
    let text = format!(
        "[a]\naccess_key=one\nsecret_key={SECRET}\nsession_token=t==\n\
         [profile b]\naws_access_key_id=two\naws_secret_access_key={SECRET}\naws_session_token=u\nregion=eu-north-1\n"
    );
    assert_eq!(auth(text.as_bytes(), Some("a")), Ok(keys("one", "t==")));
    let second = parse(&text, Some("b"), None).unwrap();
    assert_eq!((second.auth, second.region.as_deref()), (keys("two", "u"), Some("eu-north-1")));
    assert_eq!(auth(text.as_bytes(), None).unwrap_err(), "has no default profile: choose one with --profile, of a, b");
    assert_eq!(auth(text.as_bytes(), Some("c")).unwrap_err(), "has no profile 'c'; it has: a, b");
    let sts =
        format!(r#"{{"Credentials": {{"AccessKeyId": "id", "SecretAccessKey": "{SECRET}", "SessionToken": "t"}}}}"#);
    assert_eq!(auth(sts.as_bytes(), None), Ok(keys("id", "t")));
}

#[test]
fn azure_and_google_credentials_are_recognized() {
    let string = "DefaultEndpointsProtocol=https;AccountName=lab;AccountKey=aHVzaA==;BlobEndpoint=https://blobs/lab;";
    for text in [string.to_owned(), format!("export AZURE_STORAGE_CONNECTION_STRING=\"{string}\"")] {
        let (account, endpoint) = (Some("lab".to_owned()), Some("https://blobs/lab".to_owned()));
        let auth = StoreAuth::AzureKey(Secret("aHVzaA==".into()));
        assert_eq!(parse(&text, None, None), Ok(Credentials { auth, account, endpoint, region: None }));
    }
    assert_eq!(auth(b"sas_token=?sv=1&sig=a%3D", None), Ok(StoreAuth::AzureSas(Secret("?sv=1&sig=a%3D".into()))));
    let key = r#"{"type": "service_account", "private_key": "hush"}"#;
    assert_eq!(auth(key.as_bytes(), None), Ok(StoreAuth::ServiceAccount(Secret(key.into()))));
}

#[test]
fn providers_need_the_opt_in() {
    let process = "[default]\ncredential_process = \"/opt/my tools/get\" --role 'a b' c\\ d # e\n";
    assert!(parse(process, None, None).unwrap_err().contains("add --provider process"));
    let command = ["/opt/my tools/get", "--role", "a b", "c d", "#", "e"].map(|word| Secret(word.into())).to_vec();
    assert_eq!(parse(process, None, Some((Provider::Process, ""))).unwrap().auth, StoreAuth::Process { command });
    let relative = parse("credential_process=get", None, Some((Provider::Process, "")));
    assert!(relative.unwrap_err().contains("absolute path"));
    let role = "role_arn=arn:aws:iam::1:role/r\nweb_identity_token_file=/run/token";
    assert!(parse(role, None, None).unwrap_err().contains("add --provider web-identity"));
    let found = parse(role, None, Some((Provider::WebIdentity, "https://sts"))).unwrap().auth;
    assert!(matches!(found, StoreAuth::WebIdentity { role_arn, .. } if role_arn == "arn:aws:iam::1:role/r"));
}

#[test]
fn errors_name_the_cause_and_repeat_no_secret() {
    for (text, expected) in [
        ("", "is empty"),
        ("access_key=id\nhush\n", "no '=' in line 2"),
        ("access_key=id\rsecret_key=hush\r", "CR alone"),
        ("access_key=id\nsecret_key=hush\u{200b}", "a zero-width space"),
        ("a\0=\0", "not UTF-8"),
        ("[default\nsecret_key=hush", "line 1"),
        ("Password,Access key ID,Secret access key\na,hush,id,hush\n", "row 1 has another number of cells"),
        ("User name,Access key ID,Secret access key\nu,a,hush\nu,b,hush\n", "row 2 repeats a user"),
        ("access_key=id; secret_key=hush\n", "two assignments in one line"),
        ("id:hush\n", "lacks access_key=... and secret_key"),
        ("access_key=hush\nsecret_key=\n", "lacks secret_key"),
        ("secret_key=hush\n", "lacks access_key"),
        ("access_key=id\nsecret_key=hush\nrole_arn=r\n", "assumed role"),
        ("{\n\"SecretAccessKey\": \"hush", "invalid JSON in line 2"),
    ] {
        let error = auth(text.as_bytes(), None).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hush"), "{text}: {error}");
    }
}

#[test]
fn every_form_of_an_endpoint_is_read() {
    let endpoint = |text: &str| parse(text, None, None).map(|found| found.endpoint.unwrap_or_default());
    let keys = "access_key=a\nsecret_key=b\n";
    let services = "[services lab]\ns3 =\n  endpoint_url = https://s3.lab\nsts =\n  endpoint_url = https://sts.lab\n";
    for text in [
        format!("{keys}AWS_ENDPOINT_URL=https://all.lab\nAWS_ENDPOINT_URL_S3=https://s3.lab"),
        format!("[profile x]\n{keys}services = lab\n{services}"),
    ] {
        assert_eq!(endpoint(&text).as_deref(), Ok("https://s3.lab"), "{text}");
    }
    assert!(endpoint(&format!("{keys}services = other\n{services}")).unwrap_err().contains("[services]"));
    let azure = "DefaultEndpointsProtocol=https;AccountName=lab;AccountKey=aA==;EndpointSuffix=core.chinacloudapi.cn";
    assert_eq!(endpoint(azure).as_deref(), Ok("https://lab.blob.core.chinacloudapi.cn"));
}
