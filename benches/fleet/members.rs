//! Three members on loopback, with mutual TLS and auth. Passwords have the cheapest hash: at the default cost, 10,000 logins would take
//! either server about ten minutes of CPU time.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use prost::Message;
use ringd_messages::v3::{Method, PermissionType, StatusResponse};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::MEMBERS;
use ringd_testkit::bench::fleet::secure_targets;
use ringd_testkit::bench::secure::{secure_clients, secure_peers};
use ringd_testkit::bench::servers::{KUBEADM_SNAPSHOTS, LARGE_QUOTA};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{ApiRequest, FailoverClient, range_request};
use ringd_testkit::wait_for;

/// A new member still prepares log files after it has begun to serve.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The time limit for a call, and for bulk work.
pub const WAIT_MAX: Duration = Duration::from_secs(600);

pub struct Members {
    pub cluster: Cluster,
    /// Where the members serve the workers.
    pub secure_addresses: Vec<SocketAddr>,
    /// The flags with which `ringbench` connects and logs in.
    pub targets: Vec<String>,
    _certificates: CertificateFiles,
}

impl Members {
    /// `place` chooses the disks.
    pub fn start(program: &Path, place: fn(Cluster) -> Cluster) -> Self {
        let mut cluster = place(Cluster::new(MEMBERS, &[KUBEADM_SNAPSHOTS, LARGE_QUOTA]).with_elections());
        let certificates = secure_peers(&mut cluster);
        let secure_addresses = secure_clients(&mut cluster, &certificates);
        let mut targets = secure_targets(&secure_addresses, &certificates);
        targets.push("--user=worker:worker".to_owned());

        let initial = cluster.initial(&cluster.all());
        for member in cluster.all() {
            cluster.nodes[member].program = program.to_owned();
            cluster.spawn(member, &initial, &[]);
        }
        for address in cluster.addresses() {
            let mut client = FailoverClient::new(&[address], 0);
            wait_for("a member to serve", || client.call(&range_request("ready", "")));
        }

        cluster.grpc(0).enable_auth(&[("worker", PermissionType::ReadWrite, "/ringbench/", "/ringbench0")]);
        std::thread::sleep(SETTLING_TIME);
        Self { cluster, secure_addresses, targets, _certificates: certificates }
    }

    pub fn pids(&self) -> Vec<u32> {
        self.cluster.running().into_iter().map(|member| self.cluster.server(member).pid()).collect()
    }

    /// Opens a connection without TLS, and logs in as root.
    pub fn root(&self, member: usize) -> Result<Root, Error> {
        let client = GrpcClient::open(&self.cluster.nodes[member].address().to_string())?;
        let token = client.log_in("root", "root").map_err(|status| status.to_string())?;
        Ok(Root { client, token })
    }

    pub fn leader(&self) -> Result<usize, Error> {
        for member in self.cluster.running() {
            let status = self.root(member)?.status()?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(member);
            }
        }
        Err("the cluster has no leader".into())
    }
}

pub struct Root {
    client: GrpcClient,
    token: String,
}

impl Root {
    pub fn begin<R: ApiRequest>(&self, request: &R, is_last: bool) -> Result<GrpcCall, Error> {
        let call = self.client.begin(R::METHOD.path(), &[("token".to_owned(), self.token.clone())])?;
        call.send(&request.encode_to_vec(), is_last)?;
        Ok(call)
    }

    pub fn call<R: ApiRequest>(&self, request: &R) -> Result<R::Response, Error> {
        first_response(&self.begin(request, true)?)
    }

    pub fn status(&self) -> Result<StatusResponse, Error> {
        Ok(self.client.call_empty(Method::Status, &[("token", &self.token)]).map_err(|status| status.to_string())?)
    }
}

pub fn first_response<M: Message + Default>(call: &GrpcCall) -> Result<M, Error> {
    call.wait(
        WAIT_MAX,
        |now| !now.responses.is_empty(),
        |now| match (now.responses.first(), &now.ended) {
            (Some(response), _) => Ok(M::decode(&**response)?),
            (None, Some(status)) => Err(status.to_string().into()),
            (None, None) => Err("a call has no response".into()),
        },
    )
}
