//! Parses `AUTH` and `HELLO`. They take effect only after the port has checked the password.

use bytes::Bytes;
use model::commands::{REDIS_VERSION, SYNTAX_ERROR, error_quoting, integer};
use model::transaction::{Reply, ReplyEncoding};

use super::profile::{ConnectionProfile, DEFAULT_USER, Mode, client_name};

pub(super) const NO_AUTH: Reply = Reply::static_error("NOAUTH Authentication required.");

pub(super) const WRONG_PASSWORD: Reply =
    Reply::static_error("WRONGPASS invalid username-password pair or user is disabled.");

pub(super) const HELLO_NEEDS_AUTH: Reply = Reply::static_error(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
     <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP \
     protocol version at the same time",
);

pub(super) const NO_PASSWORD: Reply = Reply::static_error(
    "ERR AUTH <password> called without any password configured for the default user. Are you \
     sure your configuration is correct?",
);

/// A user name and a password.
type Credentials<'a> = (&'a [u8], &'a [u8]);

/// What `AUTH` or `HELLO` does once the login has succeeded.
#[derive(Default, Debug)]
pub(super) enum LoginAction {
    #[default]
    Auth,
    /// `AUTH` without a user name.
    PasswordOnly,
    Hello {
        form: Option<ReplyEncoding>,
        name: Option<Bytes>,
    },
}

/// Parses the arguments of `AUTH [user] password`.
pub(super) fn parse_auth<'a>(
    arguments: &[&'a [u8]],
) -> Result<(LoginAction, Option<Credentials<'a>>), Reply> {
    match arguments {
        [password] => Ok((LoginAction::PasswordOnly, Some((DEFAULT_USER, password)))),
        [user, password] => Ok((LoginAction::Auth, Some((user, password)))),
        _ => Err(SYNTAX_ERROR),
    }
}

/// Parses the arguments of `HELLO [version [AUTH user password] [SETNAME name]]`.
pub(super) fn parse_hello<'a>(
    mut arguments: &[&'a [u8]],
) -> Result<(LoginAction, Option<Credentials<'a>>), Reply> {
    let form = match arguments.split_off_first().map(|version| integer(version)) {
        None => None,
        Some(Some(2)) => Some(ReplyEncoding::Resp2),
        Some(Some(3)) => Some(ReplyEncoding::Resp3),
        Some(Some(_)) => return Err(Reply::static_error("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(Reply::static_error(
                "ERR Protocol version is not an integer or out of range",
            ));
        }
    };
    let mut credentials = None;
    let mut name = None;
    while let Some(option) = arguments.split_off_first() {
        match (&option.to_ascii_lowercase()[..], arguments) {
            (b"auth", [user, password, rest @ ..]) => {
                (credentials, arguments) = (Some((*user, *password)), rest);
            }
            (b"setname", [new, rest @ ..]) => (name, arguments) = (Some(client_name(new)?), rest),
            _ => return Err(error_quoting("ERR Syntax error in HELLO option '", option, "'")),
        }
    }
    Ok((LoginAction::Hello { form, name }, credentials))
}

impl LoginAction {
    pub(super) fn names_user(&self) -> bool {
        !matches!(self, LoginAction::PasswordOnly)
    }

    /// Applies the command to `profile` and returns its reply.
    pub(super) fn apply(self, profile: &mut ConnectionProfile) -> Reply {
        let LoginAction::Hello { form, name } = self else { return Reply::OK };
        profile.form = form.unwrap_or(profile.form);
        if let Some(name) = name {
            profile.name = name;
        }
        let mode = match profile.mode {
            Mode::Standalone => "standalone",
            Mode::Cluster => "cluster",
            Mode::Sentinel => "sentinel",
        };
        let fields = [
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            ("proto", Reply::count(profile.version())),
            ("id", Reply::count(profile.id)),
            ("mode", Reply::bulk(mode)),
            ("role", Reply::bulk(if profile.is_at_replica { "replica" } else { "master" })),
            ("modules", Reply::Array(Vec::new())),
        ];
        let fields = fields
            .into_iter()
            .filter(|(name, _)| profile.mode != Mode::Sentinel || *name != "role");
        Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).collect())
    }
}
