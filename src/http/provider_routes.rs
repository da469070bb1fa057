//! The request limit and the response conversion for routes that call a provider.

use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};

use super::error::ApiError;
use crate::provider::WebhookResponse;

/// The maximum number of webhook requests in flight. Further requests receive 503, so that the
/// platform retries them.
pub const WEBHOOKS_IN_FLIGHT_MAX: usize = 2_048;

/// Converts a provider's response.
pub(super) fn respond(answer: WebhookResponse) -> Result<Response, ApiError> {
    let status = StatusCode::from_u16(answer.status).map_err(|_| ApiError::Defect)?;
    let mut response = (status, answer.body).into_response();
    let headers = response.headers_mut();
    // Bytes have a content type of their own here; the provider says what it is, or nothing.
    headers.remove(axum::http::header::CONTENT_TYPE);
    for (name, value) in answer.headers {
        let name = HeaderName::try_from(name).map_err(|_| ApiError::Defect)?;
        let value = HeaderValue::try_from(value).map_err(|_| ApiError::Defect)?;
        headers.append(name, value);
    }
    Ok(response)
}
