//! Sends a backup while it is being made. No file of the node has it.

use crate::access::Administrator;
use crate::problem::Problem;
use crate::state::Api;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures::stream::{self, StreamExt};
use nearstate_control::{BackupError, RequestError};
use std::io::{self, ErrorKind, Write};
use tokio::sync::mpsc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// Bytes of one piece on its way to the client.
const PIECE_BYTES_MAX: usize = 64 << 10;
/// Pieces that wait for the client.
const PIECES_MAX: usize = 4;

/// A piece of the backup, or why the rest is missing.
type Piece = Result<Bytes, Problem>;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(make_backup))
}

/// Passes bytes to the response. It blocks while the client takes none.
struct PieceWriter(mpsc::Sender<Piece>);

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES_MAX)];
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(piece)));
        sent.map_err(|_| io::Error::new(ErrorKind::BrokenPipe, "the client has left"))?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes a backup, and sends it.
///
/// It has all flows, the settings, the hashes of the tokens and the key of the cluster's authority.
/// After a later failure the connection ends early, and `nearstate backup` refuses the file.
#[utoipa::path(
    post, path = "/v1/backups", security(("token" = ["administrator"])),
    responses((status = OK, description = "The backup", content_type = "application/octet-stream"))
)]
async fn make_backup(
    State(api): State<Api>,
    Administrator(caller): Administrator,
) -> Result<Response, Problem> {
    let permit = api.backup_permit()?;
    let disposition = format!("attachment; filename=\"{}.backup\"", api.client().target().cluster);
    let (sender, mut pieces) = mpsc::channel(PIECES_MAX);
    tokio::spawn(async move {
        let copy = async {
            check_cluster(&api).await?;
            Ok(api.client().backup(Box::new(PieceWriter(sender.clone())), &mut |_| {}).await?)
        };
        let result = api.audited(&caller, "make a backup", copy).await;
        // The client may ask for the next backup as soon as this response has ended.
        drop(permit);
        if let Err(problem) = result {
            drop(sender.send(Err(problem)).await);
        }
    });
    // A failure before the first piece can still be the status of the response.
    let first = pieces.recv().await.transpose()?;
    let rest = stream::poll_fn(move |context| pieces.poll_recv(context));
    let rest = rest.map(|piece| piece.map_err(|problem| io::Error::other(problem.to_string())));
    let body = Body::from_stream(stream::iter(first.map(Ok)).chain(rest));
    let headers = [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &disposition)];
    Ok((headers, body).into_response())
}

/// Finds the usual causes of a failure before the response begins.
async fn check_cluster(api: &Api) -> Result<(), BackupError> {
    if let Some(lost) = api.client().lost_majority().await {
        return Err(RequestError::NoMajority { lost, refusal: None }.into());
    }
    if api.client().map().await?.moves.is_empty() { Ok(()) } else { Err(BackupError::SlotsMove) }
}
