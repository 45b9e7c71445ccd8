//! The trace that a request is part of.

use super::*;

/// The trace id in the error response to a request with these `traceparent` headers.
async fn trace(traceparents: &[&str]) -> String {
    let mut request = request(Method::GET, "/nowhere", "");
    request.headers_mut().remove("traceparent");
    for traceparent in traceparents {
        request.headers_mut().append("traceparent", HeaderValue::from_str(traceparent).expect("a value"));
    }
    let response = Api::start().await.send(request).await;
    response.at("/traceId").as_str().expect("a trace").to_owned()
}

#[tokio::test]
async fn an_error_response_has_the_trace_id_of_the_request() {
    assert_eq!(trace(&[TRACEPARENT]).await, &TRACEPARENT[3..35]);
    let future_version = format!("01{}-more", &TRACEPARENT[2..]);
    assert_eq!(trace(&[&future_version]).await, &TRACEPARENT[3..35]);
}

#[tokio::test]
async fn without_a_valid_traceparent_each_request_has_a_new_trace() {
    let invalid = TRACEPARENT.replace("0af", "0AF");
    for traceparents in [&[][..], &[""], &[&invalid], &[TRACEPARENT, TRACEPARENT]] {
        let (one, another) = (trace(traceparents).await, trace(traceparents).await);
        assert!(one.len() == 32 && one != another && one != TRACEPARENT[3..35], "{traceparents:?}: {one} {another}");
    }
}
