//! Lets a command make changes in the way of the API, with the rights of the cluster's key.

use super::{InForce, Item, ItemChange, ItemKind, ItemList, ItemReport};
use crate::access::Caller;
use crate::problem::Problem;
use crate::settings::{self, ChangeOptions};
use crate::state::{Api, ApiOptions};
use nearstate_control::{ApplyOptions, ApplyReport, ClusterClient, SettingsDocument};
use nearstate_nf_node::config::api::ApiConfig;
use tokio::task::JoinSet;

pub struct Console {
    api: Api,
    caller: Caller,
    _following: JoinSet<()>,
}

fn words(problem: impl Into<Problem>) -> String {
    problem.into().detail().to_owned()
}

fn options(how: &ApplyOptions, confirm_within_s: Option<u32>) -> ChangeOptions {
    let ApplyOptions { dry_run, end_denied_flows, .. } = *how;
    ChangeOptions {
        note: how.note.clone(),
        dry_run,
        end_denied_flows,
        confirm_within_s,
        ..ChangeOptions::default()
    }
}

impl Console {
    pub async fn open(client: ClusterClient) -> Result<Self, nearstate_control::RequestError> {
        let records = client.records().await?;
        // No server listens at this address.
        let api = Api::new(ApiOptions::new(ApiConfig::plain(([127, 0, 0, 1], 0).into())), client);
        api.set_records(records);
        let following = JoinSet::from_iter([api.clone().keep_records_current()]);
        Ok(Self { api, caller: Caller::of_command(), _following: following })
    }

    pub async fn list(&self, tenant: Option<&str>, kind: ItemKind) -> Result<ItemList, String> {
        InForce::of(self.api.client(), tenant).await.and_then(|it| it.list(kind)).map_err(words)
    }

    pub async fn item(
        &self,
        tenant: Option<&str>,
        kind: ItemKind,
        name: &str,
    ) -> Result<Item, String> {
        InForce::of(self.api.client(), tenant)
            .await
            .and_then(|it| it.item(kind, name))
            .map_err(words)
    }

    pub async fn change(
        &self,
        tenant: Option<&str>,
        change: &ItemChange,
        how: &ApplyOptions,
        confirm_within_s: Option<u32>,
    ) -> Result<ItemReport, String> {
        self.api
            .change_item(&self.caller, tenant, change, &options(how, confirm_within_s))
            .await
            .map_err(words)
    }

    /// Applies settings that return unless they are confirmed in time.
    pub async fn try_out(
        &self,
        document: &SettingsDocument,
        how: &ApplyOptions,
        within_s: u32,
    ) -> Result<ApplyReport, String> {
        let report = settings::apply_document(
            &self.api,
            &self.caller,
            document,
            &options(how, Some(within_s)),
        )
        .await;
        report.map(|it| it.change).map_err(words)
    }

    pub async fn confirm(&self) -> Result<(), String> {
        settings::confirm(&self.api, &self.caller, None).await.map_err(words)
    }

    pub async fn roll_back(&self) -> Result<(), String> {
        settings::roll_back(&self.api, &self.caller, None).await.map_err(words)
    }
}
