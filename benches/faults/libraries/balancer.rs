//! A TCP balancer without health checks. Like kube-proxy, it leaves open connections alone.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;

pub struct Balancer {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The members that get new connections in turn.
    members: Vec<SocketAddr>,
    clients: Vec<Weak<TcpStream>>,
}

impl Balancer {
    pub fn start(members: &[SocketAddr]) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let state = Arc::new(Mutex::new(State { members: members.to_vec(), ..State::default() }));
        let balancer = Self { address: listener.local_addr()?, state: Arc::clone(&state) };

        thread::spawn(move || {
            for client in listener.incoming().flatten().map(Arc::new) {
                let mut state = lock(&state);
                state.clients.push(Arc::downgrade(&client));
                state.members.rotate_left(1);

                let members = state.members.clone();
                thread::spawn(move || relay(&client, &members));
            }
        });
        Ok(balancer)
    }

    /// Changes the members for new connections.
    pub fn choose(&self, members: &[SocketAddr]) {
        lock(&self.state).members = members.to_vec();
    }

    pub fn close_connections(&self) {
        for client in lock(&self.state).clients.drain(..).filter_map(|client| client.upgrade()) {
            client.shutdown(Shutdown::Both).ok();
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no thread panicked while holding the lock")
}

/// Connects a client with the first member that accepts the connection.
fn relay(client: &TcpStream, members: &[SocketAddr]) -> io::Result<()> {
    let member = TcpStream::connect(members)?;
    client.set_nodelay(true)?;
    member.set_nodelay(true)?;

    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        io::copy(&mut from, &mut to).ok();
        to.shutdown(Shutdown::Write).ok();
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(client, &member));
        copy(&member, client);
    });
    Ok(())
}
