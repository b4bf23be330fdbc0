//! Lets all members fetch the files of a document and compile its rules, before it is applied.
//!
//! That may take minutes, while packets flow by the old settings. The change itself is then short.
//! A member that fails here is left to the change, which names the cause.

use super::document::SettingsDocument;
use crate::client::{ClusterClient, RequestError, To, Wait};
use futures::future::join_all;
use nearstate_nf_node::config::files::FileContent;
use nearstate_nf_node::service::live::{LiveAnswer, LiveQuestion, Signatures};
use nearstate_placement::{Member, MemberState};
use std::time::Duration;

/// Time between two looks at the state of a member that still works.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

impl ClusterClient {
    /// Sends the files of a document, and prepares the members. Returns the rules of `ips`.
    pub(super) async fn prepare_members(
        &self,
        document: &SettingsDocument,
        is_trial: bool,
    ) -> Result<Option<Signatures>, RequestError> {
        for content in &document.files {
            self.send_file(content).await?;
        }
        let has_work = document.chain().is_ok_and(|chain| {
            chain.function_files().next().is_some() || chain.function_names().contains(&"ips")
        });
        let text = FileContent::new(&document.text);
        // A cluster below level 2 takes no files.
        if !has_work || self.send_file(&text).await.is_err() {
            return Ok(None);
        }
        let question = LiveQuestion::Prepare { digest: text.digest().to_string(), is_trial };
        let answers = if is_trial {
            vec![self.send(To::Any, &question).await.ok().map(|reply| reply.answer)]
        } else {
            let map = self.map().await?;
            join_all(map.alive().map(|member| self.ask_while_alive(member, &question))).await
        };
        Ok(answers.into_iter().find_map(|answer| match answer {
            Some(LiveAnswer::Signatures(signatures)) => signatures,
            _ => None,
        }))
    }

    async fn ask_while_alive(
        &self,
        member: &Member,
        question: &LiveQuestion,
    ) -> Option<LiveAnswer> {
        let mut waiting = self.begin_waiting();
        let mut asked = self.send(To::member(member), question);
        loop {
            if let Ok(reply) = tokio::time::timeout(LOOK_PAUSE, &mut asked).await {
                return reply.ok().map(|reply| reply.answer);
            }
            if self.map().await.is_ok_and(|map| map.state_of(member.id) != MemberState::Alive) {
                return None;
            }
            waiting.still_for(Wait::Files { node: member.label() });
        }
    }
}
