//! The plugins of Mosquitto 2.1 that replace `password_file` and `acl_file`. No plugin is loaded: they name the same files.

use std::path::{Path, PathBuf};

use super::{Objection, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Passwords,
    Acl,
}

impl Kind {
    /// Returns the plugin's only option, which is also the directive that it replaces.
    pub(super) const fn option(self) -> &'static str {
        match self {
            Self::Passwords => "password_file",
            Self::Acl => "acl_file",
        }
    }
}

#[derive(Debug)]
pub(super) struct Plugin {
    /// The file and line that loads it.
    pub(super) place: String,
    /// The name that `plugin_load` has given it.
    name: Option<String>,
    pub(super) kind: Kind,
    pub(super) file: Option<PathBuf>,
    users: Users,
}

/// The listeners that use a plugin.
#[derive(Debug)]
enum Users {
    All,
    /// Their indices.
    Listeners(Vec<usize>),
}

impl Plugin {
    /// Returns `None` if the library is another plugin.
    fn new(place: &str, library: Value<'_>, users: Users) -> Option<Self> {
        let kind = match Path::new(library.0).file_stem()?.to_str()? {
            "mosquitto_password_file" => Kind::Passwords,
            "mosquitto_acl_file" => Kind::Acl,
            _ => return None,
        };
        Some(Self { place: place.to_owned(), name: None, kind, file: None, users })
    }

    fn set_option(&mut self, option: &str, value: Value<'_>) -> Result<(), Objection> {
        if option != self.kind.option() {
            return Err(Objection::Error(format!("this plugin has only plugin_opt_{}", self.kind.option())));
        }
        self.file = Some(value.path()?);
        Ok(())
    }

    fn applies_to(&self, listener: usize) -> bool {
        match &self.users {
            Users::All => true,
            Users::Listeners(listeners) => listeners.contains(&listener),
        }
    }
}

/// The plugins of a file, in its order.
#[derive(Debug, Default)]
pub(super) struct Plugins {
    loaded: Vec<Plugin>,
    /// Whether options belong to the last one. Otherwise they are those of an unsupported plugin.
    takes_options: bool,
}

/// Where a directive stands in its file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) place: &'a str,
    /// The index of the current listener.
    pub(super) listener: usize,
    pub(super) has_per_listener_settings: bool,
}

impl Plugins {
    /// Applies a directive. Returns `false` if it is none of a supported plugin.
    pub(super) fn set(&mut self, scope: Scope<'_>, name: &str, value: Value<'_>) -> Result<bool, Objection> {
        let plugin = match name {
            "plugin" | "auth_plugin" if scope.has_per_listener_settings => {
                Plugin::new(scope.place, value, Users::Listeners(vec![scope.listener]))
            }
            "plugin" | "auth_plugin" | "global_plugin" => Plugin::new(scope.place, value, Users::All),
            "plugin_load" => Plugin::new(scope.place, value.rest(), Users::Listeners(Vec::new()))
                .map(|plugin| Plugin { name: Some(value.word().to_owned()), ..plugin }),
            "plugin_use" => return Ok(self.use_at(scope.listener, value.word())),
            _ => return self.set_option(name, value),
        };
        self.takes_options = plugin.is_some();
        self.loaded.extend(plugin);
        Ok(self.takes_options)
    }

    fn use_at(&mut self, listener: usize, name: &str) -> bool {
        let plugin = self.loaded.iter_mut().find(|plugin| plugin.name.as_deref() == Some(name));
        let Some(Plugin { users: Users::Listeners(listeners), .. }) = plugin else { return false };
        listeners.push(listener);
        true
    }

    fn set_option(&mut self, name: &str, value: Value<'_>) -> Result<bool, Objection> {
        let option = name.strip_prefix("plugin_opt_").or_else(|| name.strip_prefix("auth_opt_"));
        match (option, self.loaded.last_mut()) {
            (Some(option), Some(plugin)) if self.takes_options => {
                plugin.set_option(option, value).map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// Returns the plugins that a directive has given to this listener in particular.
    pub(super) fn only_of(&self, listener: usize) -> impl Iterator<Item = &Plugin> {
        self.of_listener(listener).filter(|plugin| matches!(plugin.users, Users::Listeners(_)))
    }

    pub(super) fn of_listener(&self, listener: usize) -> impl Iterator<Item = &Plugin> {
        self.loaded.iter().filter(move |plugin| plugin.applies_to(listener))
    }
}
