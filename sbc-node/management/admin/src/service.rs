//! Connects the handlers in this folder to the service traits that tonic generates.

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_console::AUDITED_KEY;
use sbc_proto::NOTE_KEY;
use sbc_runtime::Context;
use sbc_runtime::audit::{self, Change, ChangeOutcome};
use serde::Serialize;
use tokio_stream::Stream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::access::{self, Entrance, Verdict};
use crate::method::Method;
use crate::outcome;
use crate::tenant::{Login, Work};

/// Implements every service of the API.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) context: Arc<Context>,
    pub(crate) entrance: Entrance,
}

impl Api {
    /// Runs `handler` if the caller may use the method. Every request passes here, so every change
    /// and every refusal of one is audited.
    pub(crate) fn answer<Q, R>(
        &self,
        name: (&str, &str),
        method: Method<Q, R>,
        request: Request<Q>,
        handler: impl FnOnce(Login, Q) -> Work<R>,
    ) -> MethodFuture<'static, R>
    where
        Q: Serialize + 'static,
        R: Send + 'static,
    {
        let Verdict { refusal, change, tenant } =
            access::judge(self.entrance, &self.context, name, &method, &request);
        // The notes are about the operator's cluster.
        let has_note = change.is_some() && tenant.is_none();
        let limit =
            has_note.then(|| method.reach.of_request(&self.context, request.get_ref())).flatten();
        let work: BoxFuture<'static, _> = match refusal {
            Some(status) => Box::pin(std::future::ready(Err(status))),
            None => handler(Login::new(Arc::clone(&self.context), tenant), request.into_inner()),
        };
        let Some(change) = change else {
            return Box::pin(async move { work.await.map(Response::new) });
        };
        let work = Box::pin(async move {
            let reply = work.await?;
            let outcome = (method.outcome)(&reply);
            let note = limit.or(method.reach.of_reply(&reply));
            Ok(Changed { reply: Box::new(reply), outcome, note })
        });
        let response = audited(Arc::clone(&self.context), change, work);
        Box::pin(async move {
            Ok(response.await?.map(|reply| *reply.downcast().expect("the reply of this method")))
        })
    }
}

/// The reply of any method.
type AnyReply = Box<dyn Any + Send>;

/// The result of a change that has not failed.
struct Changed {
    reply: AnyReply,
    outcome: ChangeOutcome,
    /// Says how far the change holds, if it is limited.
    note: Option<String>,
}

/// Runs a change in a separate task, so that it is audited even if the caller disconnects.
///
/// Not generic: tokio's tasks and channels would be compiled again for each of the methods.
fn audited(
    context: Arc<Context>,
    change: Change,
    work: BoxFuture<'static, Result<Changed, Status>>,
) -> MethodFuture<'static, AnyReply> {
    let task = tokio::spawn(async move {
        match audit::on_behalf_of(&change.actor, work).await {
            Ok(Changed { reply, outcome, note }) => {
                context.audit.write(&change, &outcome);
                Ok(with_note(note, reply))
            }
            Err(mut status) => {
                context.audit.write(&change, &outcome::of_error(&status));
                status.metadata_mut().insert(AUDITED_KEY, MetadataValue::from_static("yes"));
                Err(status)
            }
        }
    });
    Box::pin(async move { task.await.map_err(|_| Status::internal("the method has met a bug"))? })
}

fn with_note(note: Option<String>, reply: AnyReply) -> Response<AnyReply> {
    let mut response = Response::new(reply);
    if let Some(note) = note {
        response.metadata_mut().insert_bin(NOTE_KEY, MetadataValue::from_bytes(note.as_bytes()));
    }
    response
}

/// The reply of a method that answers with a stream.
pub(crate) type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The result of a method of a service trait.
pub(crate) type MethodFuture<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// Implements a service trait for [`Api`]. Each method calls the handler of the same name in the
/// module: `async fn method(context: Arc<Context>, request: Request) -> Result<Reply, Status>`. Its
/// [`Method`] follows the `=`, and its use by tenants the `=>`. The trait demands every method, so none
/// can lack these. The module `gate` has each method for a [`Login`], and both APIs call it there.
///
/// In a method with lifetime parameters, as `#[tonic::async_trait]` writes them, the compiler has
/// to prove again that all of [`Context`] is `Send` and `Sync`, which takes seconds per method. The
/// inner function has no lifetime parameters, so the whole crate shares one proof.
macro_rules! service {
    ($service:ident {
        $(type $stream:ident = $replies:ty;)*
        $(fn $method:ident($request:ty) -> $reply:ty = $declaration:expr => $tenants:expr;)+
    }) => {
        pub(crate) mod gate {
            use super::*;
            $(
                pub(crate) fn $method(
                    login: $crate::tenant::Login,
                    request: $request,
                ) -> $crate::tenant::Work<$reply> {
                    let for_tenants = {
                        use $crate::method::*;
                        $tenants
                    };
                    login.pass(request, |node, request| Box::pin(super::$method(node, request)), for_tenants)
                }
            )+
        }

        impl $service for $crate::service::Api {
            $(type $stream = $replies;)*
            $(
                fn $method<'s, 'f>(
                    &'s self,
                    request: tonic::Request<$request>,
                ) -> $crate::service::MethodFuture<'f, $reply>
                where
                    's: 'f,
                    Self: 'f,
                {
                    fn answer(
                        api: &$crate::service::Api,
                        request: tonic::Request<$request>,
                    ) -> $crate::service::MethodFuture<'static, $reply> {
                        let declared: $crate::method::Method<$request, $reply> = {
                            use $crate::method::*;
                            $declaration
                        };
                        let name = (stringify!($service), stringify!($method));
                        api.answer(name, declared, request, gate::$method)
                    }
                    answer(self, request)
                }
            )+
        }
    };
}
pub(crate) use service;
