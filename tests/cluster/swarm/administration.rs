//! Steps that change users, erase the history, and free disk space.

use ringd_messages::v3::*;
use ringd_testkit::Client;
use ringd_testkit::v3::ApiRequest;

use super::connection::TIMEOUT;
use super::operator::Operator;

/// Users.
impl Operator {
    /// Adds a user with a role, changes a password, or deletes a user.
    pub fn change_users(&mut self) -> Option<()> {
        let existing: Vec<String> =
            self.users.iter().filter(|(_, password)| password.is_some()).map(|(name, _)| name.clone()).collect();
        let password = format!("password-{}", self.position);
        if existing.is_empty() || self.random.one_in(2) {
            self.add_user(&format!("user-{}", self.position), password);
            return Some(());
        }

        // A request without a response may be applied later, so a password changes only once.
        let name = self.random.pick(&existing);
        let is_changed = self.users[&name].as_ref().is_some_and(|password| password.starts_with("new"));
        if is_changed || self.random.one_in(2) {
            self.change(&AuthUserDeleteRequest { name: name.clone() }, "not found");
            self.users.insert(name, None);
        } else {
            let password = format!("new-{password}");
            self.change(
                &AuthUserChangePasswordRequest { name: name.clone(), password: password.clone(), ..Default::default() },
                "",
            );
            self.users.insert(name, Some(password));
        }
        Some(())
    }

    fn add_user(&mut self, name: &str, password: String) {
        let name = name.to_owned();
        let perm =
            Permission { perm_type: PermissionType::Read.into(), key: name.clone().into(), range_end: Vec::new() };
        self.change(
            &AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() },
            "already exists",
        );
        self.change(&AuthRoleAddRequest { name: name.clone() }, "already exists");
        self.change(&AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(perm) }, "");
        self.change(&AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() }, "");
        self.users.insert(name, Some(password));
    }

    /// Sends a request until it succeeds. An error that ends with `done`, unless that is empty, shows that an earlier attempt has.
    pub fn change(&mut self, request: &impl ApiRequest, done: &str) {
        self.request("a change of users", |_, connection| match connection.call(request)? {
            Ok(_) => Some(()),
            Err(status) => (!done.is_empty() && status.message.ends_with(done)).then_some(()),
        });
    }

    /// Checks that each member has the users that the steps have left, with their passwords.
    pub fn check_users(&mut self) {
        for member in self.hosts.members() {
            for (name, password) in self.users.clone() {
                let found = self.insist("a user", |operator| {
                    let request = AuthUserGetRequest { name: name.clone() };
                    operator.hosts.clients.connect(member)?.call_method::<AuthUserGetResponse>(
                        Method::UserGet,
                        &request,
                        TIMEOUT,
                    )
                });
                let roles = found.ok().map(|user| user.roles);
                assert_eq!(roles, password.is_some().then(|| vec![name.clone()]), "the roles of {name} at m{member}");

                let Some(password) = password.filter(|_| self.hosts.plan.has_auth) else { continue };
                let request = AuthenticateRequest { name: name.clone(), password };
                let login = self.insist("a login", |operator| operator.hosts.clients.connect(member)?.call(&request));
                login.unwrap_or_else(|status| panic!("m{member} rejects {name}: {status}"));
            }
        }
    }
}

/// Files.
impl Operator {
    /// Begins to erase the history, and lets the following steps interrupt that.
    pub fn erase(&mut self) -> Option<()> {
        if self.hosts.is_trial {
            return None;
        }
        self.unharmed().into_iter().for_each(|member| self.hosts.follow_log(member));

        self.request("an erasure", |operator, connection| {
            let token =
                connection.token.as_ref().map_or_else(String::new, |token| format!("Authorization: {token}\r\n"));
            let mut client = Client::connect(operator.hosts.clients.members[connection.member], TIMEOUT).ok()?;
            client.try_send(format!("DELETE /history?before=now HTTP/1.1\r\nHost: localhost\r\n{token}\r\n")).ok()?;

            // The response waits until all reachable members have finished.
            let Ok(response) = client.try_receive(false) else { return Some(()) };
            operator.note(&format!("  at m{}: {} {}", connection.member, response.status, response.text()));
            (response.status == 200).then_some(())
        });
        Some(())
    }

    /// Lets a member write a full snapshot, without waiting for its end.
    pub fn defragment(&mut self) -> Option<()> {
        self.request("a defragmentation", |operator, connection| {
            let result = connection.exchange(Method::Defragment, &[], TIMEOUT).map(|result| result.map(drop));
            operator.note(&format!("  at m{}: {result:?}", connection.member));
            result.unwrap_or(Ok(())).ok()
        });
        Some(())
    }
}
