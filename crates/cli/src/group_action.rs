//! The management of a consumer group, which `group` and `node --json` share.

use std::time::SystemTime;

use peerchannel::{Channels, Mesh};
use peerchannel_work::{DeadLetters, Group, GroupError, GroupStatus, Letters, Removed};

use crate::args::{Action, BACKLOG_MAX, StartAt};
use crate::group_options;

/// Default number of dead letters that are listed.
const LETTERS_LISTED: usize = 100;

/// An action on a group, with its options.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GroupAction {
    pub(crate) action: Action,
    pub(crate) name: String,
    pub(crate) channels: Option<Channels>,
    pub(crate) start: Option<StartAt>,
    pub(crate) since: Option<SystemTime>,
    pub(crate) limit: Option<usize>,
    pub(crate) all: bool,
    pub(crate) letters: Vec<String>,
}

pub(crate) enum Answer {
    Status(GroupStatus),
    Changed,
    Letters(DeadLetters),
    Removed(Removed),
}

impl GroupAction {
    /// Checks that the options suit the action. `spell` turns the name of a JSON field into that of the option.
    pub(crate) fn check(&self, spell: fn(&str) -> String) -> Result<(), String> {
        let start = [("start", self.start.is_some()), ("since", self.since.is_some())];
        let letters = [("all", self.all), ("letters", !self.letters.is_empty())];
        let is_reset = self.action == Action::Reset;
        let removes_letters = matches!(self.action, Action::Retry | Action::Drop);
        for ([(first, has_first), (second, has_second)], is_needed, actions) in
            [(start, is_reset, "reset"), (letters, removes_letters, "retry and drop")]
        {
            let (first, second) = (spell(first), spell(second));
            if is_needed && has_first == has_second {
                return Err(format!("give either {first} or {second}"));
            }
            if !is_needed && (has_first || has_second) {
                return Err(format!("{first} and {second} are only for {actions}"));
            }
        }
        if self.limit.is_some() && !matches!(self.action, Action::Show | Action::DeadLetters) {
            return Err(format!("{} is only for showing a group or its dead letters", spell("limit")));
        }
        Ok(())
    }

    pub(crate) async fn run(&self, mesh: &Mesh) -> Result<Answer, GroupError> {
        let mut group = Group::new(mesh, &self.name);
        if let Some(channels) = &self.channels {
            group = group_options::select(group, channels);
        }
        let admin = group.admin().await?;
        let letters = if self.all { Letters::All } else { Letters::Named(self.letters.clone()) };
        match self.action {
            Action::Show => {
                let backlog_max = self.limit.map_or(BACKLOG_MAX, |limit| limit as u64);
                return admin.status(backlog_max).await.map(Answer::Status);
            }
            Action::DeadLetters => {
                return admin.dead_letters(self.limit.unwrap_or(LETTERS_LISTED)).await.map(Answer::Letters);
            }
            Action::Retry => return admin.retry_dead_letters(letters).await.map(Answer::Removed),
            Action::Drop => return admin.drop_dead_letters(letters).await.map(Answer::Removed),
            Action::Pause => admin.pause().await?,
            Action::Resume => admin.resume().await?,
            Action::Reset => admin.reset(group_options::start(self.start, self.since)).await?,
            Action::Delete => admin.delete().await?,
        }
        Ok(Answer::Changed)
    }
}
