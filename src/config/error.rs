//! Errors and log messages that result from reading the settings, with etcd's texts and exit codes.

/// A message about the settings, which is kept until logging is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupNotice {
    Info(String),
    Warn(String),
}

/// The reason why there is no `Config`. The texts from [`super::server::Config::parse`] end with a line break.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The output of `--help`, `--version` and similar flags, which isn't an error. It goes to stdout, and the exit code is 0.
    #[error("{0}")]
    Output(String),
    /// An invalid flag. The exit code is 2.
    #[error("{0}")]
    Usage(String),
    /// An invalid variable or file, an unsupported value, or settings that contradict each other. The exit code is 1.
    #[error("{0}")]
    Invalid(String),
}

impl ConfigError {
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Output(_) => 0,
            Self::Invalid(_) => 1,
            Self::Usage(_) => 2,
        }
    }

    /// Whether the text goes to stdout instead of stderr.
    pub const fn is_for_stdout(&self) -> bool {
        matches!(self, Self::Output(_))
    }
}

/// The error for an invalid flag, with a summary of the command line.
pub(super) fn usage(text: &str) -> ConfigError {
    ConfigError::Usage(format!(
        "{text}\nUsage:\n\n  ringd [flags]\n    Start a ringd server.\n\n  ringd --version\n    Show the version of ringd.\n\n  \
         ringd -h | --help\n    Show the main flags, or all flags.\n\n  ringd gateway\n    Forward TCP connections to members.\n\n  \
         ringd grpc-proxy\n    Forward calls of the v3 API to members.\n"
    ))
}

pub(super) fn invalid(text: &str) -> ConfigError {
    ConfigError::Invalid(verifying(text))
}

/// Adds etcd's text for invalid settings.
pub(super) fn verifying(text: &str) -> String {
    format!("error verifying flags, {text}. See 'ringd --help'.")
}
