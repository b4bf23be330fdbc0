//! What an operator asks a node about a tenant, by the messages of the commands.

use crate::evidence::SHARDS;
use crate::traffic::wires::Tenant;
use nearstate_nf_node::service::live::{
    CounterFilter, CounterValue, Filter, FlowRecord, LIST_MAX, LiveAnswer, LiveQuestion, Signatures,
};
use nearstate_nf_node::service::store_half::StoreHalf;
use nearstate_nf_node::service::{TenantAnswer, TenantAtNode, TenantChange, TenantQuestion};
use nearstate_placement::messages::questions::{Answer, Question, SettingsChange};

/// The functions and their parts that the packets of each tenant pass.
pub(crate) type Running = [Vec<String>; 2];

/// What a node reports on one tenant.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) functions: Vec<String>,
    pub(crate) counters: Vec<CounterValue>,
    pub(crate) signatures: Option<Signatures>,
    pub(crate) flows: Vec<FlowRecord>,
    pub(crate) status: TenantAtNode,
}

/// Describes an answer that refuses a request, or does not fit it.
fn refusal(request: &str, answer: &[u8]) -> String {
    let text: String = answer.iter().map(|byte| char::from(*byte)).collect();
    format!("a node refuses {request}: {}", text.replace(|it: char| !matches!(it, ' '..='~'), ""))
}

/// Applies a tenant's file, or only has it checked.
pub(crate) async fn apply_file(half: &StoreHalf, file: &str, is_trial: bool) -> Result<(), String> {
    let mut change = TenantChange::default();
    change.document = file.to_owned();
    change.is_trial = is_trial;
    let answer = half.answer(TenantQuestion::ApplyTenant(change).encode()).await;
    TenantAnswer::decode(&answer).map(drop).ok_or_else(|| refusal("a tenant's file", &answer))
}

/// Does the same with a document of the cluster's own settings.
pub(crate) async fn apply_document(
    half: &StoreHalf,
    document: &str,
    is_trial: bool,
) -> Result<(), String> {
    let document = document.to_owned();
    let change = SettingsChange { document, is_trial, ..SettingsChange::default() };
    let answer = half.answer(Question::ApplySettings(change).encode()).await;
    match Answer::decode(&answer) {
        Ok(Answer::Change { .. }) => Ok(()),
        _ => Err(refusal("a document", &answer)),
    }
}

/// Returns usage and drops of a tenant, once the node serves the newest tenants that it knows.
async fn status(half: &StoreHalf, tenant: Tenant) -> Result<TenantAtNode, String> {
    let question = TenantQuestion::Tenants { name: None, revision: half.roster().revision };
    let answer = half.answer(question.encode()).await;
    let found = match TenantAnswer::decode(&answer) {
        Some(TenantAnswer::Tenants(mut all)) => all.tenants.remove(tenant.name()),
        _ => None,
    };
    found.filter(|it| it.problem.is_none()).ok_or_else(|| refusal("to serve a tenant", &answer))
}

async fn ask(
    half: &StoreHalf,
    tenant: Tenant,
    question: LiveQuestion,
) -> Result<LiveAnswer, String> {
    let question = match tenant {
        Tenant::Default => question,
        Tenant::Other => LiveQuestion::OfTenant { id: tenant.id().0, question: question.into() },
    };
    let answer = half.answer(question.encode()).await;
    LiveAnswer::decode(&answer).ok_or_else(|| refusal("a question", &answer))
}

/// Asks a node with replicas of all shards for its reports on a tenant. Without `has_flows` any
/// node can answer.
pub(crate) async fn report(
    half: &StoreHalf,
    tenant: Tenant,
    has_flows: bool,
) -> Result<Report, String> {
    let status = status(half, tenant).await?;
    let (functions, counters, signatures, flows) = Default::default();
    let mut report = Report { functions, counters, signatures, flows, status };
    let mut filter = CounterFilter::default();
    filter.zeros = true;
    let mut questions = vec![
        LiveQuestion::Functions {},
        LiveQuestion::Signatures {},
        LiveQuestion::FunctionCounts { filter, after: None, limit: LIST_MAX },
    ];
    let flows = |shard, from| LiveQuestion::Flows {
        filter: Filter::default(),
        shard,
        from,
        limit: LIST_MAX,
    };
    questions.extend((1..=SHARDS).filter(|_| has_flows).map(|shard| flows(shard, 0)));
    while let Some(question) = questions.pop() {
        match (ask(half, tenant, question.clone()).await?, question) {
            (LiveAnswer::Functions(functions), _) => report.functions = functions.running,
            (LiveAnswer::Signatures(signatures), _) => report.signatures = signatures,
            (LiveAnswer::FunctionCounts(counters), _) => report.counters = counters,
            (LiveAnswer::Flows(piece), LiveQuestion::Flows { shard, .. }) => {
                report.flows.extend(piece.flows);
                questions.extend(piece.next.map(|from| flows(shard, from)));
            }
            (answer, _) => return Err(refusal("a question", &answer.encode())),
        }
    }
    Ok(report)
}
