//! The commands `new-secret` and `new-credential`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use jraft_core::internal::platform::private_file;
use jraft_core::internal::{Role, Secrets};
use serde_json::json;

use crate::output::{Failure, Output};
use crate::paths::{absolute, local_path};

const ROLES: [(&str, Role); 4] = [
    ("admin", Role::Admin),
    ("monitor", Role::Monitor),
    ("backup", Role::Backup),
    ("client", Role::Client),
];

const NEW_SECRET: &str = "\
Generate the secret with which members authenticate each other. Needs no PEERS

  jraft-admin new-secret jraft.secret

Copy the file to each member, and start those with `--secret FILE`. They then use mutual TLS.
The file grants all roles, so give everyone else a credential: see `new-credential`.

Only its owner can read the file. docs/tasks/tls.md describes how to rotate a secret.";

const NEW_CREDENTIAL: &str = "\
Issue a credential for an admin, a monitor, a backup job or a client. Needs --secret, but no PEERS

  jraft-admin new-credential ann.pem --role admin --name ann --secret jraft.secret
  jraft-admin $PEERS status --credential ann.pem

  admin    changes members, runs SQL, and does all that the other roles may
  monitor  reads the status and the metrics, but no data
  backup   takes backups and reads the status, but changes no data
  client   sends the requests that the application allows for its --name

The file has a certificate, its key and the CA, so other tools use it for all three:

  curl --cert ann.pem --cacert ann.pem https://HOST:9090/metrics

A credential does not expire. Only a rotation of the secret revokes it.";

#[derive(clap::Subcommand, Debug)]
pub(crate) enum SecretCommand {
    /// Generate the secret with which members authenticate each other. Needs no PEERS
    #[command(long_about = NEW_SECRET)]
    NewSecret {
        /// The file to create
        #[arg(value_parser = local_path())]
        file: PathBuf,
    },
    /// Issue a credential for an admin, a monitor, a backup job or a client. Needs no PEERS
    #[command(long_about = NEW_CREDENTIAL)]
    NewCredential {
        /// The file to create
        #[arg(value_parser = local_path())]
        file: PathBuf,
        /// What its holder may do
        #[arg(long, value_parser = role_parser())]
        role: Role,
        /// The name in the members' logs and in the application's access check, such as `billing`.
        /// A client needs one
        #[arg(long, required_if_eq("role", "client"))]
        name: Option<String>,
    },
}

fn role_parser() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(ROLES.map(|(name, _)| name)).map(|chosen| {
        ROLES.into_iter().find(|(name, _)| *name == chosen).expect("the name is listed").1
    })
}

impl SecretCommand {
    pub(crate) fn run(&self, secret: Option<&Path>) -> Result<Output, Failure> {
        let (file, text, kind) = match self {
            Self::NewSecret { file } => (file, Secrets::generate(now()), "secret"),
            Self::NewCredential { file, role, name } => {
                let missing =
                    || Failure::invalid("add `--secret FILE`, which signs the credential");
                let secrets = Secrets::read(secret.ok_or_else(missing)?);
                let issue = |secrets: Secrets| secrets.credential(*role, name.as_deref());
                (file, secrets.and_then(issue), "credential")
            }
        };
        let text = text.map_err(|error| Failure::invalid(error.to_string()))?;
        let path = absolute(file);
        create(file, &text).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => {
                Failure::invalid(format!("{path} exists, and is not replaced: choose a new name"))
            }
            _ => Failure::invalid(format!("cannot write {path}: {error}")),
        })?;
        Ok(Output::new(format!("created the {kind} {path}"), json!({ "path": path })))
    }
}

#[expect(clippy::disallowed_methods, reason = "these commands have no runtime")]
fn now() -> SystemTime {
    SystemTime::now()
}

/// Creates a file that only its owner can read. Leaves none behind after an error.
fn create(path: &Path, text: &str) -> io::Result<()> {
    let mut file = private_file().create_new(true).open(path)?;
    let result = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    result.inspect_err(|_| drop(std::fs::remove_file(path)))
}
