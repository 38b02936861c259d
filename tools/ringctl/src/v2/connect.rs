//! Creates the client from the global flags and the environment. A flag takes precedence over its environment variable,
//! and `--endpoints` or its variable over the older names `--endpoint` and `--peers`.

use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use ringd_client::{BadEndpoint, Client, ClientError, Endpoint, Options, Tls};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};

use crate::command::{Connection, Invocation};
use crate::endpoints::discover;
use crate::flags::FlagValues;
use crate::hints;
use crate::input::{self, list_items};
use crate::output::{self, V2Exit};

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
        split_endpoints(self.endpoint_list().as_deref().unwrap_or(default))
    }

    fn endpoint_list(&self) -> Option<String> {
        ["endpoints", "endpoint", "peers"].iter().find_map(|name| self.setting(name, input::list_variable))
    }

    /// The list of endpoints in flags or variables, unless `--discovery-srv` replaces it.
    pub fn listed_endpoints(&self) -> Option<String> {
        self.endpoint_list().filter(|_| self.setting("discovery-srv", input::variable).is_none())
    }

    fn endpoints(&self) -> Result<Vec<Endpoint>, V2Exit> {
        let parse = |text: &String| text.parse().map_err(|error: BadEndpoint| output::plain_error(&error));
        self.endpoint_names(DEFAULT_ENDPOINTS)?.iter().map(parse).collect()
    }

    fn tls(&self) -> Result<Tls, V2Exit> {
        let [cert, key, ca] =
            ["cert-file", "key-file", "ca-file"].map(|name| self.setting(name, input::variable).map(PathBuf::from));
        let tls = Tls::load(cert.as_deref(), key.as_deref(), ca.as_deref());
        Ok(tls.map_err(|error| output::plain_error(&error))?.direct())
    }

    /// The login `USER:PASSWORD` from `--username`, or else from the first endpoint URL that has one. Asks for a missing
    /// password.
    fn credentials(&self, endpoints: &[Endpoint]) -> Result<Option<String>, V2Exit> {
        let in_url = || endpoints.iter().find_map(|endpoint| endpoint.login().map(str::to_owned));
        self.setting("username", input::exact_variable).or_else(in_url).map(with_password).transpose()
    }

    /// A client that uses the endpoints as they are given.
    pub fn unsynced_client(&self) -> Result<Client, V2Exit> {
        Ok(self.unsynced()?.client)
    }

    fn unsynced(&self) -> Result<Connection, V2Exit> {
        // Like in etcdctl, invalid TLS settings are reported before other errors.
        let tls = self.tls()?;
        let endpoints = self.endpoints()?;
        let login = self.credentials(&endpoints)?;
        let client = self.client_with(endpoints.clone(), login.clone(), tls);
        Ok(Connection { client, synced: Ok(()), endpoints, login })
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
        client.check_members();
        if self.globals.is_set("debug") {
            client.set_trace(Box::new(|command| output::eprintln(&format!("cURL Command: {command}"))));
        }
        client
    }

    /// A client for the cluster. Without `--no-sync`, it uses the client URLs that the members publish.
    pub fn client(&self) -> Result<Client, V2Exit> {
        self.client_of(self.connect()?)
    }

    /// Asks for the list of members, unless that has happened already. A failed request is no error yet.
    pub fn connect(&self) -> Result<Connection, V2Exit> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let mut connection = self.unsynced()?;
        if self.globals.is_set("no-sync") {
            return Ok(connection);
        }

        let Connection { client, synced, endpoints, .. } = &mut connection;
        if self.globals.is_set("debug") {
            output::eprintln(&format!("start to sync cluster using endpoints({})", list_endpoints(client, ",")));
        }
        *synced = client.sync();
        let responded = endpoints.iter().position(|endpoint| Some(endpoint) == client.endpoint_in_use());
        endpoints.rotate_left(responded.unwrap_or(0));
        Ok(connection)
    }

    /// The client of a connection. Fails if the cluster can't be used.
    pub fn client_of(&self, Connection { client, synced, .. }: Connection) -> Result<Client, V2Exit> {
        match synced {
            Err(error) if error.is_connection_error() => return Err(output::call_error(&error, V2Exit::NoConnection)),
            Err(error @ ClientError::NoEndpoints) => {
                output::eprintln("etcd cluster has no published client endpoints.");
                let endpoints = list_endpoints(&client, ",");
                output::eprintln(&format!(
                    "Try '--no-sync' if you want to access non-published client endpoints({endpoints})."
                ));
                return Err(output::call_error(&error, V2Exit::Server));
            }
            // If a server can be reached but doesn't return its members, its endpoint is used as it was given.
            Ok(()) | Err(_) => {}
        }
        if self.globals.is_set("debug") && !self.globals.is_set("no-sync") {
            output::eprintln(&format!("got endpoints({}) after sync", list_endpoints(&client, ",")));
        }
        self.debug_endpoints(&client);
        Ok(client)
    }

    /// Adds the settings for the connection to `flags` of the v3 API. A variable of the v3 API takes precedence over one of the
    /// v2 API. `connection` has the discovered endpoints, and the password that was typed.
    pub fn copy_to_v3(&self, connection: Option<&Connection>, flags: &mut FlagValues) {
        let globals = self.apis.v3.globals;
        let endpoints = match connection {
            Some(connection) => {
                Some(connection.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
            }
            None => self.listed_endpoints(),
        };
        let login = match connection {
            Some(connection) => connection.login.clone(),
            None => self.setting("username", input::exact_variable),
        };

        // In the v2 API, zero means that there is no limit.
        let limit = |name| self.globals.shown(name).filter(|_| !self.globals.time(name, Duration::ZERO).is_zero());

        for (name, v3_name, value) in [
            ("endpoints", "endpoints", endpoints),
            ("username", "user", login),
            ("ca-file", "cacert", self.setting("ca-file", input::variable)),
            ("cert-file", "cert", self.setting("cert-file", input::variable)),
            ("key-file", "key", self.setting("key-file", input::variable)),
            ("timeout", "dial-timeout", limit("timeout")),
            ("total-timeout", "command-timeout", limit("total-timeout")),
            ("debug", "debug", self.globals.shown("debug")),
        ] {
            let has_variable =
                globals.iter().any(|flag| flag.names[0] == v3_name && input::variable(flag.variable).is_some());
            let wins = name == "endpoints" || self.globals.has(name) || !has_variable;
            if let Some(value) = value.filter(|_| wins && !flags.has(v3_name)) {
                flags.set(globals, v3_name, &value);
                // ETCDCTL_PASSWORD belongs to another user.
                if let ("user", Some((user, password))) = (v3_name, value.split_once(':')) {
                    flags.set(globals, "user", user);
                    flags.set(globals, "password", password);
                }
            }
        }
        // The endpoints are known already.
        flags.set(globals, "discovery-srv", "");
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
