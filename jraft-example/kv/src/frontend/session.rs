//! The state of a connection that commands can change: authentication, protocol and name.

use bytes::Bytes;

use super::server::Server;
use crate::command::{self, Credentials};
use crate::resp::{Protocol, Reply};

/// The version of Redis whose behaviour the commands follow. Clients select features by it.
pub(super) const REDIS_VERSION: &str = "7.0.0";

pub(super) struct Session {
    id: i64,
    name: Option<Bytes>,
    pub(super) protocol: Protocol,
    pub(super) is_authenticated: bool,
}

impl Session {
    pub(super) const fn new(server: &Server, id: i64) -> Self {
        let is_authenticated = server.config.password.is_none();
        Self { id, name: None, protocol: Protocol::Resp2, is_authenticated }
    }

    pub(super) fn execute(
        &mut self,
        server: &Server,
        command: command::Session,
    ) -> Result<Reply, Reply> {
        use command::Session::{Auth, ClientGetName, ClientId, ClientSetName, Hello, Quit};
        match command {
            Auth(Credentials { user: None, .. }) if server.config.password.is_none() => {
                Err(Reply::error(
                    "AUTH <password> called without any password configured for the default user. \
                     Are you sure your configuration is correct?",
                ))
            }
            Auth(credentials) => self.authenticate(server, &credentials).map(|()| Reply::Ok),
            Hello { protocol, credentials, name } => {
                if let Some(credentials) = &credentials {
                    self.authenticate(server, credentials)?;
                }
                self.check_authenticated()?;
                self.protocol = protocol.unwrap_or(self.protocol);
                if let Some(name) = name {
                    self.set_name(name);
                }
                Ok(self.greeting())
            }
            Quit => Ok(Reply::Ok),
            ClientId => self.check_authenticated().map(|()| Reply::Integer(self.id)),
            ClientGetName => self.check_authenticated().map(|()| self.name.clone().into()),
            ClientSetName(name) => {
                self.check_authenticated()?;
                self.set_name(name);
                Ok(Reply::Ok)
            }
        }
    }

    pub(super) fn check_authenticated(&self) -> Result<(), Reply> {
        if !self.is_authenticated {
            return Err(Reply::Error("NOAUTH Authentication required.".into()));
        }
        Ok(())
    }

    /// Sets the name of the connection. An empty one removes it.
    fn set_name(&mut self, name: Bytes) {
        self.name = if name.is_empty() { None } else { Some(name) };
    }

    fn authenticate(&mut self, server: &Server, credentials: &Credentials) -> Result<(), Reply> {
        let Credentials { user, password } = credentials;
        if user.as_ref().is_some_and(|user| user != "default") || !server.is_password(password) {
            let message = "WRONGPASS invalid username-password pair or user is disabled.";
            return Err(Reply::Error(message.into()));
        }
        self.is_authenticated = true;
        Ok(())
    }

    fn greeting(&self) -> Reply {
        Reply::map([
            ("server", Reply::string("redis")),
            ("version", Reply::string(REDIS_VERSION)),
            ("proto", Reply::Integer(if self.protocol == Protocol::Resp3 { 3 } else { 2 })),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::string("cluster")),
            ("role", Reply::string("master")),
            ("modules", Reply::Array(Vec::new())),
        ])
    }
}
