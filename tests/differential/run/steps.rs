//! The steps of a run. Each one makes a few calls, after which the watches of both servers must have the same messages.

use std::time::Duration;

use prost::Message as _;
use ringd_messages::v3::*;
use ringd_testkit::PATIENCE;
use ringd_testkit::v3::{delete_request, put_request, range_request, txn_request};
use serde_json::json;

use super::Run;
use super::call::{Call, ROOT, items, number, outcome, received};
use super::server::PASSWORD;
use super::watches::WatchStream;

/// etcd may join revisions if more than 128 responses are pending on a stream. A step stays below that.
const WATCHES_MAX: usize = 6;
const CALLS_PER_STEP: usize = 10;

type Step = fn(&mut Run);

/// The steps of a round, and how often each occurs.
const ROUND: [(Step, usize); 12] = [
    (Run::make_ordinary_calls, 120),
    (Run::change_watches, 30),
    (Run::change_users, 6),
    (Run::put_together, 5),
    (Run::compact, 5),
    (Run::lock, 4),
    (Run::elect, 4),
    (Run::switch_auth, 2),
    (Run::raise_alarm, 1),
    (Run::read_pages, 1),
    (Run::save_snapshot, 1),
    (Run::restart, 1),
];

impl Run {
    pub(super) fn prepare(&mut self) {
        let root = AuthUserAddRequest { name: ROOT.into(), password: PASSWORD.into(), ..Default::default() };
        self.call(&Call::new(Method::UserAdd, &root));
        self.call(&Call::new(Method::RoleAdd, &AuthRoleAddRequest { name: ROOT.into() }));
        self.call(&Call::new(
            Method::UserGrantRole,
            &AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() },
        ));
        (0..6).for_each(|_| self.change_users());
    }

    pub(super) fn round(&mut self) {
        let mut steps: Vec<_> = ROUND.into_iter().flat_map(|(step, count)| std::iter::repeat_n(step, count)).collect();
        while !steps.is_empty() {
            let step = steps.swap_remove(self.draw.below(steps.len() as i64) as usize);
            step(self);
            self.compare_watches();
        }
        self.compare_states();
    }

    fn compare_watches(&mut self) {
        let read = self.call(&Call::new(Method::Range, &range_request("a", ""))).expect("root can read");
        self.draw.revision = number(&read["header"]["revision"]);

        let Some(watches) = &mut self.watches else { return };
        let messages = watches.each_mut().map(|stream| Ok(stream.take_until(self.draw.revision)));
        self.compare(&self.last_watch.clone(), messages);
    }

    fn compare_states(&mut self) {
        let lists = [Method::HashKv, Method::LeaseLeases, Method::UserList, Method::RoleList, Method::Alarm];
        let keys = Call::new(Method::Range, &range_request("\0", "\0"));
        for call in std::iter::once(keys).chain(lists.map(|method| Call::new(method, &()))) {
            self.call(&call);
            if self.situation.is_trial && !self.avoids(&call) {
                let outcomes = self.servers.each_mut().map(|server| server.call_voter(&call));
                self.compare(&call, outcomes);
            }
        }
    }

    fn make_ordinary_calls(&mut self) {
        for _ in 0..CALLS_PER_STEP {
            self.call(&self.draw.ordinary_call());
        }
    }

    fn add_revision(&mut self) -> i64 {
        let put = self.call(&Call::new(Method::Put, &put_request("a", ""))).expect("root can write");
        number(&put["header"]["revision"])
    }

    fn change_watches(&mut self) {
        let user = if self.watches.is_some() { self.last_watch.user } else { self.draw.user() };
        let open = || self.servers.each_mut().map(|server| WatchStream::new(server.open(Method::Watch, user)));
        let mut watches = self.watches.take().unwrap_or_else(open);
        let live = Vec::from_iter(watches[0].live.iter().copied());
        let request = self.draw.watch();
        let message = WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(request.clone())) };
        self.last_watch = Call::new(Method::Watch, &message).by(user);

        if live.len() > self.draw.below(WATCHES_MAX as i64) as usize {
            let watch_id = self.draw.mostly(self.draw.pick(&live), &[99]);
            watches.iter_mut().for_each(|stream| stream.cancel(watch_id));
        } else if !self.avoids(&self.last_watch.clone()) {
            // With a new revision, a late answer to an earlier progress request can't count for the new watch.
            let mut revision = self.add_revision();
            watches.iter_mut().for_each(|stream| stream.create(&request));

            // No progress request is answered before the start of a watch.
            while revision < request.start_revision {
                revision = self.add_revision();
            }
        }
        self.watches = Some(watches);
    }

    /// The servers may apply these puts in any order and in one batch. The puts are equal, so that has the same results.
    fn put_together(&mut self) {
        let call = Call::new(Method::Put, &self.draw.put());
        let outcomes = self.servers.each_mut().map(|server| {
            let streams: Vec<_> = (0..CALLS_PER_STEP).map(|_| server.start(&call)).collect();
            let outcomes: Result<Vec<_>, _> = streams.iter().map(|stream| outcome(call.method, stream)).collect();
            let mut messages = outcomes?.concat();
            messages.sort_by_key(|message| number(&message["header"]["revision"]));
            Ok(messages)
        });
        self.calls += CALLS_PER_STEP;
        self.compare(&call, outcomes);
    }

    fn compact(&mut self) {
        let request = CompactionRequest { revision: self.draw.any_revision(), physical: true };
        if self.call(&Call::new(Method::Compact, &request).by(self.draw.user())).is_some() {
            self.draw.compacted = request.revision;
            self.situation.compacted = request.revision;
        }
    }

    /// Reads a range that takes several messages and slices.
    fn read_pages(&mut self) {
        for hundred in 0..12 {
            let put = |number| RequestOpKind::RequestPut(put_request(&format!("page/{hundred:02}{number:02}"), ""));
            self.call(&Call::new(Method::Txn, &txn_request((0..100).map(put))));
        }
        let before = self.add_revision();
        let deleted = 100 * self.draw.below(10);
        self.call(&Call::new(Method::DeleteRange, &delete_request("page/", &format!("page/{deleted:04}"))));

        for (revision, limit) in [(before, 1000), (0, 500), (0, self.draw.below(1300))] {
            let request = RangeRequest { revision, limit, ..range_request("page/", "page0") };
            self.call(&Call::new(Method::RangeStream, &request));
        }
        self.call(&Call::new(Method::DeleteRange, &delete_request("page/", "page0")));
    }

    /// Locks and elections are released within their step, so that no call waits.
    fn lock(&mut self) {
        let user = self.draw.user();
        let lock = Call::new(Method::Lock, &LockRequest { name: "lock".into(), lease: self.draw.lease() }).by(user);
        let Some(held) = self.call(&lock) else { return };
        self.add_revision();
        self.call(&lock);

        let key = held["key"].as_str().expect("a key").into();
        self.call(&Call::new(Method::Unlock, &UnlockRequest { key }).by(user));
    }

    fn elect(&mut self) {
        let (name, user, lease) = (b"election".to_vec(), self.draw.user(), self.draw.lease());
        let campaign = |value| Call::new(Method::Campaign, &CampaignRequest { name: name.clone(), lease, value });
        let query = |method| Call::new(method, &LeaderRequest { name: name.clone() });
        let Some(won) = self.call(&campaign(self.draw.value()).by(user)) else { return };
        let (key, rev) = (won["leader"]["key"].as_str().expect("a key").into(), number(&won["leader"]["rev"]));
        let leader = LeaderKey { name: name.clone(), key, rev, lease };
        self.call(&campaign(self.draw.value()).by(user));

        let observe = query(Method::Observe);
        let observers = self.servers.each_mut().map(|server| server.start(&observe));
        let observed = |count| {
            observers.each_ref().map(|stream| {
                stream.wait(PATIENCE, |now| now.responses.len() >= count, |_| ());
                Ok(received(Method::Observe, stream, 0))
            })
        };
        self.compare(&observe, observed(1));

        let claimed =
            self.draw.pick(&[Some(rev), Some(rev), Some(1), None]).map(|rev| LeaderKey { rev, ..leader.clone() });
        let proclaim = ProclaimRequest { leader: claimed, value: self.draw.value() };
        if self.call(&Call::new(Method::Proclaim, &proclaim).by(user)).is_some() {
            self.compare(&observe, observed(2));
        }

        self.call(&query(Method::Leader).by(self.draw.user()));
        self.call(&Call::new(Method::Resign, &ResignRequest { leader: Some(leader) }).by(user));
        self.call(&query(Method::Leader).by(user));
    }

    /// The files differ, so this compares how they are divided into messages.
    fn save_snapshot(&mut self) {
        let call = Call::new(Method::Snapshot, &());
        let outcomes = self.servers.each_mut().map(|server| {
            let stream = server.start(&call);
            assert_eq!(stream.status().code, "OK");
            let decode = |bytes: &Vec<u8>| SnapshotResponse::decode(&bytes[..]).expect("a response");
            let parts: Vec<_> = stream.wait(Duration::ZERO, |_| true, |now| now.responses.iter().map(decode).collect());
            let [full @ .., last, hash] = &parts[..] else { panic!("{} messages", parts.len()) };

            let counts_down = |(part, next): (&SnapshotResponse, &SnapshotResponse)| {
                part.remaining_bytes == next.remaining_bytes + next.blob.len() as u64
            };
            Ok(vec![json!({
                "has headers": parts.iter().any(|part| part.header.is_some()),
                "has full parts": full.iter().all(|part| part.blob.len() == 32 << 10),
                "counts down": full.iter().zip(&parts[1..]).all(counts_down),
                "end": [last.blob.len() % 4096, last.remaining_bytes, hash.blob.len(), hash.remaining_bytes],
            })])
        });
        self.compare(&call, outcomes);
    }

    /// Tokens and watches end with other changes in ringd than in etcd.
    fn end_sessions(&mut self) {
        self.watches = None;
        self.servers.iter_mut().for_each(|server| server.log_out());
    }

    fn change_users(&mut self) {
        for _ in 0..CALLS_PER_STEP {
            let change = self.draw.change_of_users();
            if change.method == Method::RoleGrantPermission {
                let role = change.request()["name"].as_str().unwrap_or_default().to_owned();
                let role = self.call(&Call::new(Method::RoleGet, &AuthRoleGetRequest { role })).unwrap_or_default();
                self.situation.permissions = items(&role["perm"]).to_vec();
            }
            if self.call(&change).is_some() && self.situation.has_auth {
                self.end_sessions();
            }
        }
        self.situation.permissions.clear();
    }

    fn switch_auth(&mut self) {
        self.end_sessions();
        let has_auth = self.situation.has_auth == self.draw.one_in(5);
        self.call(&Call::new(if has_auth { Method::AuthEnable } else { Method::AuthDisable }, &())).expect("a switch");
        self.situation.has_auth = has_auth;
        self.end_sessions();
    }

    fn raise_alarm(&mut self) {
        let alarm = self.draw.pick(&[AlarmType::NoSpace, AlarmType::NoSpace, AlarmType::Corrupt, AlarmType::None]);
        let set = |action: AlarmAction| {
            Call::new(Method::Alarm, &AlarmRequest { action: action.into(), member_id: 0, alarm: alarm.into() })
        };
        self.call(&set(AlarmAction::Activate));
        self.situation.alarm = alarm;
        self.make_ordinary_calls();
        self.make_ordinary_calls();

        self.call(&set(AlarmAction::Deactivate));
        self.situation.alarm = AlarmType::None;
    }

    /// Only ringd is killed. After a crash, etcd 3.5 applies the writes of recent transactions that have failed because of a read.
    fn restart(&mut self) {
        self.watches = None;
        let crashes = [false, self.draw.one_in(2)];
        std::thread::scope(|scope| {
            for (server, is_crash) in self.servers.iter_mut().zip(crashes) {
                scope.spawn(move || server.restart(is_crash));
            }
        });
        self.compare_states();
    }
}
