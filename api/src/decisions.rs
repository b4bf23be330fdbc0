//! Changes the decisions of the feedback for a caller of the API or the dashboard.

use crate::access::{Caller, Role};
use crate::problem::Problem;
use crate::state::Api;
use nearstate_control::{DecisionList, DecisionOrder, Party};

impl Api {
    pub(crate) async fn add_decision(
        &self,
        caller: &Caller,
        tenant: &str,
        order: &DecisionOrder,
    ) -> Result<DecisionList, Problem> {
        caller.require(Role::Operator)?;
        let DecisionOrder { subject, action, lifetime_s, .. } = order;
        let words = format!("decide on {subject} for {lifetime_s} s: {action} (tenant {tenant})");
        let change = async { Ok(self.client().add_decision(tenant, order).await?) };
        self.audited(caller, &words, change).await
    }

    pub(crate) async fn remove_decisions(
        &self,
        caller: &Caller,
        tenant: &str,
        subject: Party,
        by: Option<&str>,
    ) -> Result<DecisionList, Problem> {
        caller.require(Role::Operator)?;
        let words = format!("remove decisions on {subject} (tenant {tenant})");
        let change = async { Ok(self.client().remove_decisions(tenant, subject, by).await?) };
        self.audited(caller, &words, change).await
    }
}
