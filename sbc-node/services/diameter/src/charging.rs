//! The requests and answers of Rf and Ro, as 3GPP TS 32.260 has them for an IBCF.

use crate::message::{
    ACCT_APPLICATION_ID, ACCT_SESSION_TIME, AUTH_APPLICATION_ID, Avps, Code, Message, ORIGIN_HOST,
    ORIGIN_REALM, PROXIABLE, REQUEST, SESSION_ID, TRANSIT_IOI_LIST, VENDOR_3GPP,
};
use crate::{
    AccountingRecord, Application, CallInformation, Cause, CreditAnswer, CreditRequest, CreditStep,
    PeerConfig, RecordType, SUCCESS,
};

const ACCOUNTING: u32 = 271;
const CREDIT_CONTROL: u32 = 272;

const USER_NAME: Code = Code(0, 1);
const EVENT_TIMESTAMP: Code = Code(0, 55);
const DESTINATION_REALM: Code = Code(0, 283);
const DESTINATION_HOST: Code = Code(0, 293);
const TERMINATION_CAUSE: Code = Code(0, 295);
const CC_REQUEST_NUMBER: Code = Code(0, 415);
const CC_REQUEST_TYPE: Code = Code(0, 416);
const CC_SERVICE_SPECIFIC_UNITS: Code = Code(0, 417);
const CC_SESSION_FAILOVER: Code = Code(0, 418);
pub(crate) const CC_TIME: Code = Code(0, 420);
const CREDIT_CONTROL_FAILURE_HANDLING: Code = Code(0, 427);
pub(crate) const FINAL_UNIT_INDICATION: Code = Code(0, 430);
pub(crate) const GRANTED_SERVICE_UNIT: Code = Code(0, 431);
const RATING_GROUP: Code = Code(0, 432);
const REQUESTED_ACTION: Code = Code(0, 436);
const REQUESTED_SERVICE_UNIT: Code = Code(0, 437);
const SUBSCRIPTION_ID: Code = Code(0, 443);
const SUBSCRIPTION_ID_DATA: Code = Code(0, 444);
const USED_SERVICE_UNIT: Code = Code(0, 446);
const VALIDITY_TIME: Code = Code(0, 448);
const SUBSCRIPTION_ID_TYPE: Code = Code(0, 450);
const MULTIPLE_SERVICES_INDICATOR: Code = Code(0, 455);
pub(crate) const MULTIPLE_SERVICES_CREDIT_CONTROL: Code = Code(0, 456);
const SERVICE_CONTEXT_ID: Code = Code(0, 461);
const QOS_FINAL_UNIT_INDICATION: Code = Code(0, 669);
const ACCOUNTING_RECORD_TYPE: Code = Code(0, 480);
const ACCOUNTING_RECORD_NUMBER: Code = Code(0, 485);

const EVENT_TYPE: Code = Code(VENDOR_3GPP, 823);
const SIP_METHOD: Code = Code(VENDOR_3GPP, 824);
const ROLE_OF_NODE: Code = Code(VENDOR_3GPP, 829);
const USER_SESSION_ID: Code = Code(VENDOR_3GPP, 830);
const CALLING_PARTY_ADDRESS: Code = Code(VENDOR_3GPP, 831);
const CALLED_PARTY_ADDRESS: Code = Code(VENDOR_3GPP, 832);
const TIME_STAMPS: Code = Code(VENDOR_3GPP, 833);
const SIP_REQUEST_TIMESTAMP: Code = Code(VENDOR_3GPP, 834);
const SIP_RESPONSE_TIMESTAMP: Code = Code(VENDOR_3GPP, 835);
const INTER_OPERATOR_IDENTIFIER: Code = Code(VENDOR_3GPP, 838);
const ORIGINATING_IOI: Code = Code(VENDOR_3GPP, 839);
const TERMINATING_IOI: Code = Code(VENDOR_3GPP, 840);
const IMS_CHARGING_IDENTIFIER: Code = Code(VENDOR_3GPP, 841);
const TRUNK_GROUP_ID: Code = Code(VENDOR_3GPP, 851);
const INCOMING_TRUNK_GROUP_ID: Code = Code(VENDOR_3GPP, 852);
const OUTGOING_TRUNK_GROUP_ID: Code = Code(VENDOR_3GPP, 853);
const CAUSE_CODE: Code = Code(VENDOR_3GPP, 861);
const NODE_FUNCTIONALITY: Code = Code(VENDOR_3GPP, 862);
const SERVICE_INFORMATION: Code = Code(VENDOR_3GPP, 873);
const IMS_INFORMATION: Code = Code(VENDOR_3GPP, 876);
const ADDRESS_DATA: Code = Code(VENDOR_3GPP, 897);
const ADDRESS_TYPE: Code = Code(VENDOR_3GPP, 899);
const RECIPIENT_ADDRESS: Code = Code(VENDOR_3GPP, 1201);
const SMS_INFORMATION: Code = Code(VENDOR_3GPP, 2000);
const NUMBER_OF_MESSAGES_SENT: Code = Code(VENDOR_3GPP, 2019);
const REFUND_INFORMATION: Code = Code(VENDOR_3GPP, 2022);
const RECIPIENT_INFO: Code = Code(VENDOR_3GPP, 2026);
const SIP_REQUEST_TIMESTAMP_FRACTION: Code = Code(VENDOR_3GPP, 2301);
const SIP_RESPONSE_TIMESTAMP_FRACTION: Code = Code(VENDOR_3GPP, 2302);

const ORIGINATING_ROLE: u32 = 0;
const TERMINATING_ROLE: u32 = 1;
const IBCF: u32 = 7;
const DIAMETER_LOGOUT: u32 = 1;
const DIAMETER_ADMINISTRATIVE: u32 = 4;
const FAILOVER_SUPPORTED: u32 = 1;
const CONTINUE: u32 = 1;
const MSISDN: u32 = 1;
const END_USER_E164: u32 = 0;
const END_USER_SIP_URI: u32 = 2;
const END_USER_PRIVATE: u32 = 4;

/// A longer Refund-Information is not kept, because it stays in the row of a text.
const REFUND_BYTES_MAX: usize = 256;

/// An Accounting-Request of the client whose Origin-Host is `host`.
pub(crate) fn accounting(config: &PeerConfig, host: &str, record: &AccountingRecord) -> Message {
    // RFC 6733 §8.8: a Session-Id begins with the name of the node that has begun the session.
    let first = record.first_node.as_deref().map(|node| config.host_of(node));
    let session =
        format!("{};{}", first.as_ref().unwrap_or(&config.origin_realm), record.call.call);
    let is_up = matches!(record.kind, RecordType::Interim | RecordType::Stop);
    // The trunks of a record do not say which of them pays for a redirection or a transfer.
    let service = match record.call.user.is_empty() {
        true => Avps::default(),
        false => with_subscriber(Avps::default(), &record.call),
    };
    let service = service.group(IMS_INFORMATION, &ims(&record.call, trigger(&record.call)));
    let avps = addressed(config, host, &session)
        .number(ACCOUNTING_RECORD_TYPE, record.kind as u32)
        .number(ACCOUNTING_RECORD_NUMBER, record.number)
        .number(ACCT_APPLICATION_ID, Application::Accounting as u32)
        .text(USER_NAME, &record.call.user)
        .time(EVENT_TIMESTAMP, Some(record.at_s))
        .number(ACCT_SESSION_TIME, is_up.then(|| seconds(record.duration_s)))
        .text(SERVICE_CONTEXT_ID, &config.service_context)
        .group(SERVICE_INFORMATION, &service);
    request(ACCOUNTING, Application::Accounting, avps)
}

/// A Credit-Control-Request for the time of a call, or for the parts of a text.
pub(crate) fn credit(
    config: &PeerConfig,
    host: &str,
    asked: &CreditRequest,
    now_s: u64,
) -> Message {
    // CC-Request-Type and Requested-Action (RFC 4006 §8.3, §8.41).
    let (kind, action) = match asked.step {
        CreditStep::Initial => (1, None),
        CreditStep::Update => (2, None),
        CreditStep::Termination => (3, None),
        CreditStep::Debit => (4, Some(0)),
        CreditStep::Refund => (4, Some(1)),
    };
    let (context, units, service) = match action {
        None => (config.service_context.clone(), time_units(asked), call_service(&asked.call)),
        // The context of SMS is that of TS 32.274.
        Some(_) => {
            let context = config.service_context.replace("32260@", "32274@");
            (context, text_units(asked), text_service(asked))
        }
    };
    let is_first = !matches!(asked.step, CreditStep::Update | CreditStep::Termination);
    let cause = if asked.is_aborted { DIAMETER_ADMINISTRATIVE } else { DIAMETER_LOGOUT };
    let avps = addressed(config, host, &asked.session)
        .number(AUTH_APPLICATION_ID, Application::CreditControl as u32)
        .text(SERVICE_CONTEXT_ID, &context)
        .number(CC_REQUEST_TYPE, kind)
        .number(CC_REQUEST_NUMBER, asked.number)
        .text(DESTINATION_HOST, asked.server.as_deref().unwrap_or(""))
        .text(USER_NAME, &asked.call.user)
        .time(EVENT_TIMESTAMP, Some(now_s));
    let avps = with_subscriber(avps, &asked.call)
        .number(TERMINATION_CAUSE, (asked.step == CreditStep::Termination).then_some(cause))
        .number(REQUESTED_ACTION, action)
        .number(MULTIPLE_SERVICES_INDICATOR, is_first.then_some(1))
        .group(MULTIPLE_SERVICES_CREDIT_CONTROL, &units.number(RATING_GROUP, asked.rating_group))
        .group(SERVICE_INFORMATION, &service);
    request(CREDIT_CONTROL, Application::CreditControl, avps)
}

fn time_units(asked: &CreditRequest) -> Avps {
    let requested = (asked.step != CreditStep::Termination).then_some(asked.requested);
    let used = (asked.step != CreditStep::Initial).then(|| seconds(asked.used_s));
    Avps::default()
        .group(REQUESTED_SERVICE_UNIT, &Avps::default().number(CC_TIME, requested))
        .group(USED_SERVICE_UNIT, &Avps::default().number(CC_TIME, used))
}

fn text_units(asked: &CreditRequest) -> Avps {
    let parts = u64::from(asked.requested).to_be_bytes();
    let parts = Avps::default().bytes(CC_SERVICE_SPECIFIC_UNITS, &parts);
    let units = Avps::default().group(REQUESTED_SERVICE_UNIT, &parts);
    match &asked.refund_information[..] {
        [] => units,
        information => units.bytes(REFUND_INFORMATION, information),
    }
}

fn call_service(call: &CallInformation) -> Avps {
    Avps::default().group(IMS_INFORMATION, &ims(call, trigger(call)))
}

fn text_service(asked: &CreditRequest) -> Avps {
    let number = asked.call.called.trim_start_matches('+');
    let address = Avps::default().number(ADDRESS_TYPE, MSISDN).text(ADDRESS_DATA, number);
    let sms = Avps::default()
        .number(NUMBER_OF_MESSAGES_SENT, asked.requested)
        .group(RECIPIENT_INFO, &Avps::default().group(RECIPIENT_ADDRESS, &address));
    Avps::default()
        .group(IMS_INFORMATION, &ims(&asked.call, ("MESSAGE", [None, None])))
        .group(SMS_INFORMATION, &sms)
}

/// Reads a Credit-Control-Answer. A server without multiple services has the grant outside a group.
pub(crate) fn credit_answer(avps: &Avps) -> Option<CreditAnswer> {
    let of_request = avps.result()?;
    let group = avps.find_group(MULTIPLE_SERVICES_CREDIT_CONTROL);
    let service = group.as_ref().unwrap_or(avps);
    let granted = service.find_group(GRANTED_SERVICE_UNIT).unwrap_or_default();
    let parts = granted.find(CC_SERVICE_SPECIFIC_UNITS).and_then(|it| it.try_into().ok());
    let refund = service.find(REFUND_INFORMATION).filter(|it| it.len() <= REFUND_BYTES_MAX);
    // RFC 8506 §3.2: the command may have these beside its services. §5.6 allows either indication.
    let is_final = [service, avps].iter().any(|level| {
        level.find(FINAL_UNIT_INDICATION).is_some()
            || level.find(QOS_FINAL_UNIT_INDICATION).is_some()
    });
    Some(CreditAnswer {
        result: service.result().filter(|_| of_request == SUCCESS).unwrap_or(of_request),
        is_of_service: of_request == SUCCESS,
        server: avps.origin_host()?.to_owned(),
        granted_s: granted.find_number(CC_TIME).unwrap_or(0),
        granted_parts: parts.map(u64::from_be_bytes),
        validity_s: service.find_number(VALIDITY_TIME).or_else(|| avps.find_number(VALIDITY_TIME)),
        is_final,
        may_fail_over: avps.find_number(CC_SESSION_FAILOVER).map(|it| it == FAILOVER_SUPPORTED),
        continues: avps.find_number(CREDIT_CONTROL_FAILURE_HANDLING).map(|it| it == CONTINUE),
        refund_information: refund.unwrap_or_default().to_vec(),
    })
}

fn request(command: u32, application: Application, avps: Avps) -> Message {
    let application = application as u32;
    Message { flags: REQUEST | PROXIABLE, command, application, avps, ..Message::default() }
}

fn addressed(config: &PeerConfig, host: &str, session: &str) -> Avps {
    Avps::default()
        .text(SESSION_ID, session)
        .text(ORIGIN_HOST, host)
        .text(ORIGIN_REALM, &config.origin_realm)
        .text(DESTINATION_REALM, &config.destination_realm)
}

/// Adds the party that pays, which is a user or a trunk, and then its number.
fn with_subscriber(avps: Avps, call: &CallInformation) -> Avps {
    let id = |kind: u32, data: &str| {
        Avps::default().number(SUBSCRIPTION_ID_TYPE, kind).text(SUBSCRIPTION_ID_DATA, data)
    };
    let verified = match &call.user {
        user if user.is_empty() => id(END_USER_PRIVATE, &call.trunks[0]),
        user => id(END_USER_SIP_URI, &format!("sip:{user}")),
    };
    let avps = avps.group(SUBSCRIPTION_ID, &verified);
    match call.caller.strip_prefix('+').filter(|digits| is_number(digits)) {
        Some(digits) => avps.group(SUBSCRIPTION_ID, &id(END_USER_E164, digits)),
        None => avps,
    }
}

/// A SIP method, and the times of its request and its response in Unix milliseconds.
type Trigger = (&'static str, [Option<u64>; 2]);

/// TS 32.299 §7.2.206: the times are those of the SIP request that causes the record.
fn trigger(call: &CallInformation) -> Trigger {
    match call.times_ms {
        [_, Some(_), Some(ended_ms)] => ("BYE", [Some(ended_ms), None]),
        [started_ms, answered_ms, ended_ms] => ("INVITE", [started_ms, answered_ms.or(ended_ms)]),
    }
}

/// The members of IMS-Information.
fn ims(call: &CallInformation, (method, [request_ms, response_ms]): Trigger) -> Avps {
    let fraction = |at_ms: Option<u64>| u32::try_from(at_ms? % 1_000).ok();
    let times = Avps::default()
        .time(SIP_REQUEST_TIMESTAMP, request_ms.map(|at_ms| at_ms / 1_000))
        .time(SIP_RESPONSE_TIMESTAMP, response_ms.map(|at_ms| at_ms / 1_000))
        .number(SIP_REQUEST_TIMESTAMP_FRACTION, fraction(request_ms))
        .number(SIP_RESPONSE_TIMESTAMP_FRACTION, fraction(response_ms));
    let operators = Avps::default()
        .text(ORIGINATING_IOI, &call.vector.orig_ioi)
        .text(TERMINATING_IOI, &call.vector.term_ioi);
    let icid = if call.vector.icid.is_empty() { &call.call } else { &call.vector.icid };
    let trunks = Avps::default()
        .text(INCOMING_TRUNK_GROUP_ID, &call.trunks[0])
        .text(OUTGOING_TRUNK_GROUP_ID, &call.trunks[1]);
    let calling = match call.caller.is_empty() && !call.user.is_empty() {
        true => format!("sip:{}", call.user),
        false => address(&call.caller),
    };
    Avps::default()
        .group(EVENT_TYPE, &Avps::default().text(SIP_METHOD, method))
        .number(ROLE_OF_NODE, if call.is_terminating { TERMINATING_ROLE } else { ORIGINATING_ROLE })
        .number(NODE_FUNCTIONALITY, IBCF)
        .text(USER_SESSION_ID, &call.call_id)
        .text(CALLING_PARTY_ADDRESS, &calling)
        .text(CALLED_PARTY_ADDRESS, &address(&call.called))
        .group(TIME_STAMPS, &times)
        .group(INTER_OPERATOR_IDENTIFIER, &operators)
        .text(TRANSIT_IOI_LIST, &call.vector.transit_ioi)
        .text(IMS_CHARGING_IDENTIFIER, icid)
        .group(TRUNK_GROUP_ID, &trunks)
        .number(CAUSE_CODE, call.cause.map(|cause| cause_code(cause).cast_unsigned()))
}

/// TS 32.299 §7.2.35: only failures are above 0.
fn cause_code(cause: Cause) -> i32 {
    match cause {
        Cause::Status(200..=299) => 0,
        Cause::Status(status @ 300..=399) => -i32::from(status),
        Cause::Status(status @ 400..) => i32::from(status),
        Cause::Broken => 1,
        Cause::Status(..=199) | Cause::NotSetUp => 2,
        Cause::InternalError => 3,
    }
}

/// A number as a `tel:` URI. Any other user part stays as it is.
fn address(user: &str) -> String {
    let digits = user.strip_prefix('+').unwrap_or(user);
    if is_number(digits) { format!("tel:{user}") } else { user.to_owned() }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn seconds(time_s: u64) -> u32 {
    u32::try_from(time_s).unwrap_or(u32::MAX)
}
