//! TLS from a shared secret.

use std::path::Path;

use jraft_rpc::internal::{Role, Secrets};

use super::*;

/// Slightly longer than the reload interval of 10 s.
const RELOAD_WAIT_MS: u64 = 11_000;
/// `printf 'jraft1.1.%064d' 0 | sha256sum` gives the check.
const FIXED_SECRET: &str =
    "jraft1.1.0000000000000000000000000000000000000000000000000000000000000000.72c1cd57";

pub(super) fn generate(created_secs: u64) -> String {
    Secrets::generate(SystemTime::UNIX_EPOCH + Duration::from_secs(created_secs)).unwrap()
}

impl TlsFixture {
    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, contents).unwrap();
        path
    }

    pub(super) fn error_of(&self, files: TlsFiles) -> String {
        TlsNet::new(&env(), Arc::new(self.pipes.clone()), files).unwrap_err().to_string()
    }

    fn credential(&self, secret: &Path, name: &str) -> TlsFiles {
        let text = Secrets::read(secret).unwrap().credential(Role::Client, Some(name)).unwrap();
        TlsFiles::credential(self.write(name, text))
    }
}

#[test]
fn only_holders_of_the_secret_and_of_its_credentials_connect() {
    run(async {
        let fixture = TlsFixture::new();
        let [own, other] = ["own", "other"].map(|name| fixture.write(name, generate(1)));
        let server = fixture.start_server(TlsFiles::secret(&own)).await;
        for files in [TlsFiles::secret(&own), fixture.credential(&own, "billing")] {
            ping(&fixture.client(files), &server.endpoint).await.unwrap();
        }
        for files in [TlsFiles::secret(&other), fixture.credential(&other, "outsider")] {
            let error = ping(&fixture.client(files), &server.endpoint).await.unwrap_err();
            assert!(error.contains("another secret"), "{error}");
        }
        ping(&fixture.plain_client(), &server.endpoint).await.unwrap_err();
    });
}

#[test]
fn credential_cannot_act_as_member() {
    run(async {
        let fixture = TlsFixture::new();
        let secret = fixture.write("secret", generate(1));
        let secrets = Secrets::read(&secret).unwrap();
        for name in
            ["member.jraft", "Admin.JRAFT", "member.jraft.", "*.jraft", "a b", "1.2.3.4", ""]
        {
            let error = secrets.credential(Role::Client, Some(name)).unwrap_err();
            assert!(error.to_string().contains("is no valid name"), "{name}: {error}");
        }

        // Even a client that would accept its name does not accept it as a server.
        let impostor = fixture.start_server(fixture.credential(&secret, "server")).await;
        let files = TlsFiles::secret(&secret).server_name("server").members(["server"]);
        let error = ping(&fixture.client(files), &impostor.endpoint).await.unwrap_err();
        assert!(error.contains("wrong extended key usage"), "{error}");
    });
}

#[test]
fn rotation_keeps_members_and_new_credentials_and_revokes_old_ones() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let [old, new] = [1, 2].map(generate);
        let [of_server, of_peer] = ["server", "peer"].map(|name| fixture.write(name, &old));
        let server = fixture.start_server(TlsFiles::secret(&of_server)).await;
        let peer = fixture.client(TlsFiles::secret(&of_peer));
        let revoked = fixture.client(fixture.credential(&of_server, "revoked"));
        ping(&revoked, &server.endpoint).await.unwrap();

        let mut reissued = Vec::new();
        for step in [format!("{old}{new}"), format!("{new}{old}"), new.clone()] {
            // The processes are one step apart in between.
            for name in ["server", "peer"] {
                let file = fixture.write(name, &step);
                wait_ms(RELOAD_WAIT_MS).await;
                let new_connection = fixture.client(TlsFiles::secret(&of_peer));
                for client in reissued.iter().chain([&peer, &new_connection]) {
                    ping(client, &server.endpoint).await.unwrap();
                }
                reissued.push(
                    fixture.client(fixture.credential(&file, &format!("c{}", reissued.len()))),
                );
            }
        }
        ping(&revoked, &server.endpoint).await.unwrap_err();
    });
}

#[test]
fn weak_or_damaged_secret_is_refused_and_not_quoted() {
    run(async {
        let fixture = TlsFixture::new();
        let secret = generate(1);
        let random = &secret[9..73];
        let changed = secret.replace(random, &random.chars().rev().collect::<String>());
        let credential = Secrets::read(&fixture.write("s", &secret)).unwrap();
        for (text, expected) in [
            (
                "correct horse battery staple, and then some more",
                "line 1 is not a generated secret",
            ),
            (random, "line 1 is not a generated secret"),
            (&secret[..70], "line 1 is a secret that was cut or changed"),
            (&format!("{secret}{changed}"), "line 2 is a secret that was cut or changed"),
            (&secret.trim().repeat(2), "has more than one secret"),
            (" \n# nothing\n", "the file has no secret"),
            (&credential.credential(Role::Admin, None).unwrap(), "this is a credential"),
        ] {
            let error = fixture.error_of(TlsFiles::secret(fixture.write("s", text)));
            assert!(error.contains(expected) && !error.contains(&random[..8]), "{error}");
        }
        for (files, expected) in [
            (TlsFiles::secret(secret.trim()), "in place of a path"),
            (TlsFiles::credential(credential.credential(Role::Admin, None).unwrap()), "in place"),
            (TlsFiles::credential(fixture.write("s", &secret)), "this is a secret"),
        ] {
            let error = fixture.error_of(files);
            assert!(error.contains(expected) && !error.contains(&random[..8]), "{error}");
        }
    });
}

/// The file was issued by the first build that had secrets.
#[test]
fn authority_of_secret_is_stable() {
    run(async {
        let fixture = TlsFixture::new();
        let server = fixture.start_server(TlsFiles::secret(fixture.write("s", FIXED_SECRET))).await;
        let credential = fixture.write("c", include_str!("fixed_credential.pem"));
        ping(&fixture.client(TlsFiles::credential(credential)), &server.endpoint).await.unwrap();
    });
}
