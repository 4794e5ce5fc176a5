//! Roles and their permissions.

use std::{
    collections::BTreeMap,
    fmt,
    ops::{BitOr, BitOrAssign},
};

use everspan_base::Needs;

/// The scope of roles in all namespaces.
const SYSTEM: &str = "system";
/// The same in newer releases of the Temporal server. Its documentation uses the other name.
const SYSTEM_TOO: &str = "temporal-system";

/// Roles in a namespace, or in all.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Roles(u8);

impl Roles {
    /// Polls for work and answers it.
    pub const WORKER: Self = Self(1);
    /// Reads everything.
    pub const READ: Self = Self(2);
    /// Starts and changes executions; includes the roles above.
    pub const WRITE: Self = Self(4);
    /// Changes namespaces too; includes all other roles.
    pub const ADMIN: Self = Self(8);

    const NAMES: [(&'static str, Self); 4] = [
        ("worker", Self::WORKER),
        ("read", Self::READ),
        ("write", Self::WRITE),
        ("admin", Self::ADMIN),
    ];

    /// Finds a role by its name, in any letter case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let found = Self::NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, role)| *role)
    }

    fn has(self, one_of: Self) -> bool {
        self.0 & one_of.0 != 0
    }

    /// True if these roles are enough.
    #[must_use]
    pub fn allow(self, needs: Needs) -> bool {
        let (writers, all) = (Self::WRITE | Self::ADMIN, Self(15));
        match needs {
            Needs::Nothing | Needs::Credentials => true,
            Needs::ReadOrWorker => self.has(all),
            Needs::Read => self.has(Self::READ | writers),
            Needs::Worker => self.has(Self::WORKER | writers),
            Needs::Write => self.has(writers),
            Needs::Admin => self.has(Self::ADMIN),
        }
    }
}

impl BitOr for Roles {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Roles {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> =
            Self::NAMES.iter().filter(|(_, role)| self.has(*role)).map(|(name, _)| *name).collect();
        f.write_str(&names.join(","))
    }
}

impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Roles by namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    system: Roles,
    namespaces: BTreeMap<String, Roles>,
}

impl Permissions {
    /// Every role everywhere.
    #[must_use]
    pub fn all() -> Self {
        Self { system: Roles::ADMIN, namespaces: BTreeMap::new() }
    }

    /// Roles in one namespace, even one named `system`; in all if none is named.
    #[must_use]
    pub fn of(namespace: Option<&str>, roles: Roles) -> Self {
        match namespace {
            Some(name) => Self {
                system: Roles::default(),
                namespaces: BTreeMap::from([(name.to_owned(), roles)]),
            },
            None => Self { system: roles, namespaces: BTreeMap::new() },
        }
    }

    /// Adds `NAMESPACE:role` or `system:role`.
    ///
    /// # Errors
    /// If it has another form, or the role does not exist.
    pub(crate) fn add(&mut self, permission: &str) -> Result<(), String> {
        let bad = || format!("{permission:?} is not NAMESPACE:ROLE or system:ROLE");
        let (scope, role) = permission.split_once(':').ok_or_else(bad)?;
        // The Temporal server's documentation also writes `NAMESPACE : ROLE`.
        let (scope, role) = (scope.trim(), role.trim());
        let role = Roles::from_name(role).ok_or_else(|| {
            format!("{role:?} is not a role; the roles are worker, read, write and admin")
        })?;
        if scope.is_empty() {
            return Err(bad());
        }
        self.add_role(scope, role);
        Ok(())
    }

    /// Adds roles in a namespace, or in all.
    pub fn add_role(&mut self, scope: &str, roles: Roles) {
        if scope == SYSTEM || scope == SYSTEM_TOO {
            self.system |= roles;
        } else {
            *self.namespaces.entry(scope.to_owned()).or_default() |= roles;
        }
    }

    /// Adds all permissions of another set.
    pub fn extend(&mut self, others: &Self) {
        self.system |= others.system;
        for (namespace, roles) in &others.namespaces {
            *self.namespaces.entry(namespace.clone()).or_default() |= *roles;
        }
    }

    /// The roles that apply in a namespace, or in all if none is named.
    #[must_use]
    pub fn roles(&self, namespace: Option<&str>) -> Roles {
        let own = namespace.and_then(|name| self.namespaces.get(name)).copied();
        self.system | own.unwrap_or_default()
    }
}

impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let system = [(SYSTEM, &self.system)];
        let others = self.namespaces.iter().map(|(name, roles)| (name.as_str(), roles));
        let all: Vec<String> = (system.into_iter().chain(others))
            .flat_map(|(scope, roles)| {
                let names = Roles::NAMES.iter().filter(|(_, role)| roles.has(*role));
                names.map(move |(name, _)| format!("{scope}:{name}"))
            })
            .collect();
        f.write_str(&all.join(" "))
    }
}

/// How a caller proved its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    Jwt,
    Certificate,
    /// An API key.
    ApiKey,
    /// The key of the configuration.
    AdminKey,
}

impl AuthMethod {
    /// Its name in the audit log.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Jwt => "jwt",
            Self::Certificate => "certificate",
            Self::ApiKey => "api-key",
            Self::AdminKey => "admin-key",
        }
    }
}

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name in its credentials.
    pub name: String,
    pub method: AuthMethod,
    pub permissions: Permissions,
    /// The reason why it has no permissions, if that points to wrong credentials or configuration.
    pub why_none: Option<String>,
}

impl Caller {
    /// True if the caller has the role that an RPC needs, in a namespace or in all.
    #[must_use]
    pub fn may(&self, needs: Needs, namespace: Option<&str>) -> bool {
        self.permissions.roles(namespace).allow(needs)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_base::Needs::{Admin, Credentials, Nothing, Read, ReadOrWorker, Worker, Write};

    use super::*;

    fn permissions(all: &[&str]) -> Permissions {
        let mut permissions = Permissions::default();
        for one in all {
            permissions.add(one).unwrap();
        }
        permissions
    }

    #[test]
    fn each_role_includes_permissions_of_lower_roles() {
        let all = [Nothing, Credentials, ReadOrWorker, Read, Worker, Write, Admin];
        for (roles, allowed) in [
            (Roles::default(), &all[..2]),
            (Roles::READ, &[Nothing, Credentials, ReadOrWorker, Read]),
            (Roles::WORKER, &[Nothing, Credentials, ReadOrWorker, Worker]),
            (Roles::READ | Roles::WORKER, &all[..5]),
            (Roles::WRITE, &all[..6]),
            (Roles::ADMIN, &all),
        ] {
            let allows: Vec<Needs> = all.into_iter().filter(|needs| roles.allow(*needs)).collect();
            assert_eq!(allows, allowed, "{roles}");
        }
    }

    #[test]
    fn roles_apply_only_in_their_granted_scope() {
        let some = permissions(&["a:write", "a:Worker", "b:READ", "system:worker"]);
        let may = |needs, namespace| some.roles(namespace).allow(needs);
        assert!(may(Write, Some("a")) && !may(Write, Some("b")) && !may(Write, None));
        assert!(may(Read, Some("b")) && !may(Read, Some("c")) && !may(Read, Some("")));
        assert!(may(Worker, Some("c")) && may(Worker, None));
        assert_eq!(some.to_string(), "system:worker a:worker a:write b:read");
        assert!(permissions(&["temporal-system : admin"]).roles(None).allow(Admin));
        // A namespace may be named like the scope of all namespaces.
        let one = Permissions::of(Some("system"), Roles::ADMIN);
        assert!(one.roles(Some("system")).allow(Admin) && !one.roles(None).allow(Worker));
        assert!(!one.roles(Some("a")).allow(Read));
        for bad in ["", "a", ":read", "a:", "a:owner", "a:read:write"] {
            assert!(Permissions::default().add(bad).is_err(), "{bad}");
        }
    }
}
