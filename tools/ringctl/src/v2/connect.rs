//! Creates the client from the global flags and the environment. A flag takes precedence over its environment variable,
//! and `--endpoints` or its variable over the older names `--endpoint` and `--peers`.

use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use ringd_client::{BadEndpoint, Client, ClientError, Endpoint, Options, Tls};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};

use crate::command::Invocation;
use crate::endpoints::discover;
use crate::hints;
use crate::input::{self, list_items};
use crate::output::{self, V2Exit, V2Result};

const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_TOTAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time without data after which the kernel checks whether the server's host still exists, and the time between such
/// checks. etcd's client has the same interval.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);

impl Invocation {
    /// The value of a global flag, or else of its environment variable, which `read` reads.
    fn setting(&self, name: &str, read: fn(&str) -> Option<String>) -> Option<String> {
        let variable = self.apis.v2.globals.iter().find(|flag| flag.names[0] == name).map_or("", |flag| flag.variable);
        self.globals.text(name).map(str::to_owned).or_else(|| read(variable))
    }

    /// The endpoints that `--discovery-srv` finds, or else those in flags or variables, or else in the list `default`.
    pub fn endpoint_names(&self, default: &str) -> Result<Vec<String>, V2Exit> {
        if let Some(domain) = self.setting("discovery-srv", input::variable) {
            let found = discover(&domain, None, self.globals.is_set("insecure-discovery"))?;
            // If all records were ignored because they are insecure, the other settings apply. Missing records are an error.
            if !found.is_empty() {
                return Ok(found);
            }
        }
        let named = ["endpoints", "endpoint", "peers"].iter().find_map(|name| self.setting(name, input::list_variable));
        split_endpoints(named.as_deref().unwrap_or(default))
    }

    fn endpoints(&self) -> Result<Vec<Endpoint>, V2Exit> {
        let parse = |text: &String| text.parse().map_err(|error: BadEndpoint| output::plain_error(&error));
        self.endpoint_names(DEFAULT_ENDPOINTS)?.iter().map(parse).collect()
    }

    fn tls(&self) -> Result<Tls, V2Exit> {
        let [cert, key, ca] =
            ["cert-file", "key-file", "ca-file"].map(|name| self.setting(name, input::variable).map(PathBuf::from));
        Tls::load(cert.as_deref(), key.as_deref(), ca.as_deref()).map_err(|error| output::plain_error(&error))
    }

    /// The login `USER:PASSWORD` from `--username`, or else from the first endpoint URL that has one. Asks for a missing
    /// password.
    fn credentials(&self, endpoints: &[Endpoint]) -> Result<Option<String>, V2Exit> {
        let in_url = || endpoints.iter().find_map(|endpoint| endpoint.login().map(str::to_owned));
        self.setting("username", input::exact_variable).or_else(in_url).map(with_password).transpose()
    }

    /// A client that uses the endpoints as they are given.
    pub fn unsynced_client(&self) -> Result<Client, V2Exit> {
        // Like in etcdctl, invalid TLS settings are reported before other errors.
        let tls = self.tls()?;
        let endpoints = self.endpoints()?;
        let credentials = self.credentials(&endpoints)?;
        Ok(self.client_with(endpoints, credentials, tls))
    }

    /// A client without endpoints and login, for requests to single endpoints.
    pub fn anonymous_client(&self) -> Result<Client, V2Exit> {
        Ok(self.client_with(Vec::new(), None, self.tls()?))
    }

    /// A client for another cluster. Its login is the one in the URL, or else that of `client`.
    pub fn client_at(&self, client: &Client, endpoint: Endpoint) -> Result<Client, V2Exit> {
        match endpoint.login().map(str::to_owned) {
            Some(login) => Ok(self.client_with(vec![endpoint], Some(with_password(login)?), self.tls()?)),
            None => Ok(client.sibling_at(vec![endpoint])),
        }
    }

    fn client_with(&self, endpoints: Vec<Endpoint>, credentials: Option<String>, tls: Tls) -> Client {
        let options = Options {
            // A `--timeout` of zero or less means no limit for responses, and 30 seconds for connecting. A
            // `--total-timeout` of zero or less expires at once.
            request_timeout: self.globals.time("timeout", DEFAULT_TIMEOUT),
            total_timeout: Some(self.globals.time("total-timeout", DEFAULT_TOTAL_TIMEOUT)),
            credentials,
            tls,
        };
        let mut client = Client::new(endpoints, options);
        // `main` runs commands in a thread with a sufficient stack.
        client.accept_deep_trees();
        client.prepare_sockets(keep_alive);
        if self.globals.is_set("debug") {
            client.set_trace(Box::new(|command| output::eprintln(&format!("cURL Command: {command}"))));
        }
        client
    }

    /// A client for the cluster. Without `--no-sync`, it uses the client URLs that the members publish.
    pub fn client(&self) -> Result<Client, V2Exit> {
        let mut client = self.unsynced_client()?;
        if !self.globals.is_set("no-sync") {
            sync(&mut client, self.globals.is_set("debug"))?;
        }
        self.debug_endpoints(&client);
        Ok(client)
    }

    /// Prints the endpoints in use if `--debug` is given.
    pub fn debug_endpoints(&self, client: &Client) {
        if self.globals.is_set("debug") {
            output::eprintln(&format!("Cluster-Endpoints: {}", list_endpoints(client, ", ")));
        }
    }
}

/// Asks for the password if a login has none.
fn with_password(user: String) -> Result<String, V2Exit> {
    let login = if user.contains(':') { user } else { format!("{user}:{}", input::password("Password: ")?) };
    hints::note_login(&login, None);
    Ok(login)
}

/// The endpoints in a list, which must have at least one.
pub fn split_endpoints(list: &str) -> Result<Vec<String>, V2Exit> {
    let names = list_items(list).map_err(|why| output::plain_error(&why))?;
    if names.is_empty() {
        return Err(output::plain_error("the list of endpoints is empty"));
    }
    Ok(names)
}

/// Lets the system notice that the host of the server has disappeared.
pub fn keep_alive(socket: &TcpStream) {
    let enabled = set_socket_keepalive(socket, true)
        .and_then(|()| set_tcp_keepidle(socket, KEEP_ALIVE_INTERVAL))
        .and_then(|()| set_tcp_keepintvl(socket, KEEP_ALIVE_INTERVAL));
    // Without keepalive, the connection still works.
    enabled.ok();
}

fn list_endpoints(client: &Client, separator: &str) -> String {
    client.endpoints().iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}

fn sync(client: &mut Client, debug: bool) -> V2Result {
    if debug {
        output::eprintln(&format!("start to sync cluster using endpoints({})", list_endpoints(client, ",")));
    }
    match client.sync() {
        Ok(()) => {}
        Err(error) if error.is_connection_error() => return Err(output::call_error(&error, V2Exit::NoConnection)),
        Err(error @ ClientError::NoEndpoints) => {
            output::eprintln("etcd cluster has no published client endpoints.");
            let endpoints = list_endpoints(client, ",");
            output::eprintln(&format!(
                "Try '--no-sync' if you want to access non-published client endpoints({endpoints})."
            ));
            return Err(output::call_error(&error, V2Exit::Server));
        }
        // If a server can be reached but doesn't return its members, its endpoint is used as it was given.
        Err(_) => {}
    }
    if debug {
        output::eprintln(&format!("got endpoints({}) after sync", list_endpoints(client, ",")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustix::net::sockopt::{socket_keepalive, tcp_keepidle, tcp_keepintvl};

    use super::*;

    #[test]
    fn the_kernel_checks_silent_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let socket = TcpStream::connect(listener.local_addr().expect("bound")).expect("a connection");
        keep_alive(&socket);
        assert_eq!(socket_keepalive(&socket), Ok(true));
        assert_eq!([tcp_keepidle(&socket), tcp_keepintvl(&socket)], [Ok(KEEP_ALIVE_INTERVAL); 2]);
    }
}
