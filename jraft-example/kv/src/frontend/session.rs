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
            Auth((None, _)) if server.config.password.is_none() => Err(Reply::error(
                "AUTH <password> called without any password configured for the default user. Are \
                 you sure your configuration is correct?",
            )),
            Auth(credentials) => self.authenticate(server, &credentials).map(|()| Reply::Ok),
            Hello { protocol, credentials, name } => {
                credentials
                    .map_or(Ok(()), |credentials| self.authenticate(server, &credentials))?;
                self.check_authenticated()?;
                self.protocol = protocol.unwrap_or(self.protocol);
                self.name = name.or_else(|| self.name.take()).filter(|name| !name.is_empty());
                Ok(self.greeting())
            }
            Quit => Ok(Reply::Ok),
            ClientId => self.check_authenticated().map(|()| Reply::Integer(self.id)),
            ClientGetName => self.check_authenticated().map(|()| self.name.clone().into()),
            ClientSetName(name) => {
                self.check_authenticated()?;
                self.name = Some(name).filter(|name| !name.is_empty());
                Ok(Reply::Ok)
            }
        }
    }

    pub(super) fn check_authenticated(&self) -> Result<(), Reply> {
        let error = || Reply::Error("NOAUTH Authentication required.".into());
        self.is_authenticated.then_some(()).ok_or_else(error)
    }

    fn authenticate(
        &mut self,
        server: &Server,
        (user, password): &Credentials,
    ) -> Result<(), Reply> {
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
