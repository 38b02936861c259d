//! Runs each recorded case once: one test for each file, and one for the cases that need a cluster.

use ringd_testkit::transport;

use super::runner::cases::{self, Case, KINDS};
use super::runner::{Profile, run};

fn run_file(kind: &str, file: &str) {
    let mut cases = cases::load(kind, file);
    cases.retain(|case| case.profile() != Profile::Follower);
    run(cases, Case::profile);
}

/// Defines a module for each kind of cases, with a test for each file.
macro_rules! tests_of_files {
    ($($kind:ident: $($file:ident)*;)*) => {
        $(mod $kind {
            $(#[test]
            fn $file() {
                super::run_file(stringify!($kind), stringify!($file));
            })*
        })*

        #[test]
        fn every_file_has_a_test() {
            assert_eq!(KINDS.map(cases::files), [$(vec![$(stringify!($file)),*]),*]);
        }
    };
}

tests_of_files! {
    v2_http: cors index keys_badparams keys_basic keys_cond_delete keys_cond_more keys_cond_put keys_dirs keys_hidden
        keys_inorder keys_methods keys_paths keys_ttl members misc sequences stats watch watch_history z_auth
        zz_disposable;
    v2_ctl: backup connecting execwatch get global help listings ls member mk mkdir rm sequences set update watch z_auth
        zz_disposable;
    v3_grpc: cluster compact delete election health lease lock maintenance put race range rangestream txn watch z_auth;
    v3_gateway: cluster election http kv lease lock maintenance watch z_auth;
    v3_ctl: del downgrade elect endpoint get global lease lock maintenance member mirror put txn utl watch z_auth;
}

#[test]
fn cases_that_need_a_cluster() {
    let cases = KINDS.into_iter().flat_map(cases::load_all);
    run(cases.filter(|case| case.profile() == Profile::Follower).collect(), Case::profile);
}

/// A follower forwards writes and asks the leader before it reads. The soak runs all cases on clusters.
#[test]
fn some_files_on_a_follower() {
    let cases = [("v2_http", "sequences"), ("v3_grpc", "txn")].map(|(kind, file)| cases::load(kind, file));
    run(cases.into_iter().flatten().filter(Case::suits_a_cluster).collect(), |_| Profile::Follower);
}

/// Features may add fields to responses.
#[test]
fn the_gateway_with_optional_features() {
    let cases = cases::load_all("v3_gateway").into_iter().filter(|case| case.profile() == Profile::Plain);
    run(cases.collect(), |_| Profile::Featured);
}

#[test]
fn some_files_over_http2_with_tls() {
    let gateway = cases::files("v3_gateway").into_iter().map(|file| format!("conformance::files::v3_gateway::{file}"));
    let tests: Vec<String> = gateway.chain(["conformance::files::v2_http::sequences".to_owned()]).collect();
    transport::repeat("http2-tls", &tests.iter().map(String::as_str).collect::<Vec<_>>());
}
