//! The warning of `auth enable` that the other API still needs no login.

use ringd_client::Client;
use serde_json::json;

use crate::command::{API_VARIABLE, Apis};
use crate::flags::FlagValues;
use crate::input;
use crate::output::eprintln;
use crate::terminal::stderr_is_terminal;
use crate::v3::probe;

const V2_IS_OPEN: &str = "API 2 (v2) is still open: every client can read and write its keys without a login. Start all \
    members with --enable-v2=false, or set ETCDCTL_API=2 and run `ringctl user add root`, `ringctl --username root auth enable` \
    and `ringctl --username root role remove guest`, with the same password.";
const V3_IS_OPEN: &str = "API 3 (v3) is still open: every client can read and write its keys without a login. To protect it, set \
    ETCDCTL_API=3 and run `ringctl user add root` and `ringctl --user root auth enable`, with the same password.";

/// Whether a script has selected the API. It may then rely on what etcdctl writes to standard error.
fn expects_etcdctl() -> bool {
    input::variable(API_VARIABLE).is_some() && !stderr_is_terminal()
}

/// Warns if the v2 API is on and has no authentication.
pub fn warn_about_v2(mut client: Client) {
    if client.is_auth_enabled() != Ok(false) {
        return;
    }
    if expects_etcdctl() {
        // In the v3 API, etcdctl also has warnings, in this format.
        eprintln(&json!({"level": "warn", "msg": V2_IS_OPEN}));
    } else {
        eprintln(&format!("Warning: {V2_IS_OPEN}"));
    }
}

/// Warns if the v3 API has no authentication. `flags` are those of the v3 API.
pub fn warn_about_v3(apis: &'static Apis, flags: &FlagValues) {
    // In the v2 API, etcdctl has no warnings, so scripts only get one if there is something to protect.
    if probe::has_auth(apis, flags) == Some(false) && (!expects_etcdctl() || probe::is_in_use(apis, flags)) {
        eprintln(&format!("Warning: {V3_IS_OPEN}"));
    }
}
