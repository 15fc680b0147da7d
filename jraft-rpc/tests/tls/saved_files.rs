//! Secrets, certificates and keys as people save them.

use jraft_test_support::certificates::certificate_params;

use super::secrets::generate;
use super::*;

/// Returns `text` as editors, shells and configuration files leave it.
fn variants(text: &str) -> [Vec<u8>; 7] {
    let with_mark = format!("\u{feff}{text}");
    let units = || with_mark.replace('\n', "\r\n").encode_utf16().collect::<Vec<_>>();
    [
        with_mark.clone().into(),
        units().into_iter().flat_map(u16::to_le_bytes).collect(),
        units().into_iter().flat_map(u16::to_be_bytes).collect(),
        text.replace('\n', " \r\n").into(),
        text.lines().map(|line| format!("    {line}\n")).collect::<String>().into(),
        format!("# for production\n\n{text}   \n").into(),
        text.trim_end().into(),
    ]
}

#[test]
fn secret_has_the_same_effect_however_it_is_saved() {
    run(async {
        let fixture = TlsFixture::new();
        let secret = generate(1);
        let server = fixture.start_server(TlsFiles::secret(fixture.write("clean", &secret))).await;
        let concatenated = format!("\u{feff}{secret}\u{feff}{}", generate(2)).into_bytes();
        for saved in variants(&secret).into_iter().chain([concatenated]) {
            let client = fixture.client(TlsFiles::secret(fixture.write("saved", saved)));
            ping(&client, &server.endpoint).await.unwrap();
        }
    });
}

#[test]
fn every_ca_counts_however_the_files_are_saved_or_joined() {
    run(async {
        let fixture = TlsFixture::new();
        let server = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let [certificate, key] = fixture.authority.sign(&certificate_params(&["client"]));
        let [needed, other] = [fixture.authority.pem(), Authority::new("other").pem()];
        let connect = async |texts: [&[u8]; 3]| {
            let [certificate, key, ca] = [0, 1, 2].map(|i| fixture.write(&i.to_string(), texts[i]));
            ping(&fixture.client(TlsFiles::new(certificate, key, ca)), &server.endpoint).await
        };

        let files = [&certificate, &key, &format!("{needed}{other}")].map(|text| variants(text));
        for variant in 0..files[0].len() {
            connect(files.each_ref().map(|saved| &saved[variant][..])).await.unwrap();
        }
        for joined in [format!("{other}\u{feff}{needed}"), format!("{}{needed}", other.trim_end())]
        {
            connect([&certificate, &key, &joined].map(String::as_bytes)).await.unwrap();
        }
    });
}

#[test]
fn other_format_is_named_with_its_conversion() {
    run(async {
        let fixture = TlsFixture::new();
        let [certificate, key] = fixture.authority.sign(&certificate_params(&["client"]));
        let ca = fixture.authority.pem();
        let der = |text: &str| pem::parse(text).unwrap().into_contents();
        let legacy_header = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
        let key = key.replace('\r', "");
        for (position, contents, expected) in [
            (0, der(&certificate), "openssl x509 -inform der"),
            (0, vec![0x30, 0x82, 9, 9, 2, 1, 3, 0x30], "openssl pkcs12"),
            (1, der(&key), "openssl pkey -inform der"),
            (1, key.replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "the key is encrypted"),
            (1, key.replacen("KEY-----\n", legacy_header, 1).into(), "the key is encrypted"),
            (2, format!("{ca}{}", &ca[..200]).into(), "section is incomplete"),
            (2, format!("{}{ca}", &ca[200..]).into(), "section is incomplete"),
        ] {
            let mut texts = [&certificate, &key, &ca].map(|text| text.clone().into_bytes());
            texts[position] = contents;
            let [certificate, key, ca] =
                [0, 1, 2].map(|i| fixture.write(&i.to_string(), &texts[i]));
            let error = fixture.error_of(TlsFiles::new(certificate, key, ca));
            assert!(error.contains(expected), "{expected:?} is not in {error:?}");
        }
    });
}
