//! Time switches: zones, summer time and recurrences.

use std::sync::Arc;

use jiff::civil::{DateTime, date};

use super::{berlin, takes};
use crate::Request;
use crate::fuzz::request;

fn unix_s(utc: &str) -> u64 {
    let time: DateTime = utc.parse().unwrap();
    u64::try_from(time.duration_since(date(1970, 1, 1).at(0, 0, 0, 0)).as_secs()).unwrap()
}

#[track_caller]
fn assert_periods(switch: &str, time: &str, inside: &[&str], outside: &[&str]) {
    for (times, holds) in [(inside, true), (outside, false)] {
        for utc in times {
            let taken = takes(switch, &format!("time {time}"), request(""), unix_s(utc));
            assert_eq!(taken, holds, "{time} at {utc}");
        }
    }
}

/// The days of 2027 on which a period from 9:00 to 10:00 begins, as `MM-DD`.
fn days_of(start: &str, rule: &str) -> String {
    let output = format!("time dtstart='{start}T090000' duration='PT1H' {rule}");
    let first_s = unix_s("2027-01-01T09:30");
    let mut days = Vec::new();
    let mut day = date(2027, 1, 1);
    for index in 0..365 {
        if takes("time-switch", &output, request(""), first_s + index * 86_400) {
            days.push(format!("{:02}-{:02}", day.month(), day.day()));
        }
        day = day.tomorrow().unwrap();
    }
    days.join(" ")
}

#[test]
fn office_hours_keep_their_local_time_over_summer_time() {
    let office = "dtstart='20000103T090000' duration='PT8H' freq='weekly' byday='MO,tu,WE,TH,FR'";
    let inside = ["2027-03-26T08:00", "2027-03-26T15:59:59", "2027-03-29T07:00"];
    let outside =
        ["2027-03-26T07:59:59", "2027-03-26T16:00", "2027-03-27T12:00", "2027-03-29T15:00"];
    assert_periods("time-switch tzid='Europe/Berlin' tzurl='http://x/'", office, &inside, &outside);
    // Without `tzid` the zone of the SBC counts, unless the time is in UTC.
    let request = Request { zone: Arc::new(berlin()), ..request("") };
    let holds =
        |time: &str| takes("time-switch", time, request.clone(), unix_s("2027-03-29T07:00"));
    assert!(holds(&format!("time {office}")));
    assert!(!holds(&format!("time {}", office.replace("090000", "090000Z"))));
}

#[test]
fn an_hour_that_the_clock_repeats_counts_twice() {
    let night = "dtstart='20270101T020000' duration='PT30M' freq='daily'";
    let inside = ["2027-10-31T00:15", "2027-10-31T01:15"];
    assert_periods("time-switch tzid='Europe/Berlin'", night, &inside, &["2027-10-31T00:45"]);
}

#[test]
fn periods_may_be_single_span_days_or_repeat_within_a_day() {
    for (time, inside, outside) in [
        (
            "dtstart='20271224T120000' dtend='20280103T080000' byday='XX'",
            &["2027-12-24T12:00", "2028-01-03T07:59"][..],
            &["2027-12-24T11:59", "2028-01-03T08:00", "2028-12-25T00:00"][..],
        ),
        (
            "dtstart='20270101T180000' duration='P2DT14H' freq='weekly' until='20270115T180000Z'",
            &["2027-01-10T23:00", "2027-01-18T07:59"],
            &["2026-12-26T12:00", "2027-01-11T08:00", "2027-01-22T19:00"],
        ),
        (
            "dtstart='19970105T083000' duration='PT10M' freq='yearly' interval='2' bymonth='1' \
             byday='SU' byhour='8,9' byminute='30'",
            &["2027-01-10T08:30", "2027-01-31T09:39"],
            &["2027-01-10T08:40", "2027-01-11T08:35", "2027-02-07T08:35", "2028-01-09T08:35"],
        ),
        (
            "dtstart='20270101T001500' duration='PT5M' freq='hourly' interval='5' byday='SA'",
            &["2027-01-02T01:15", "2027-01-02T06:19"],
            &["2027-01-01T05:15", "2027-01-02T00:15", "2027-01-02T01:20"],
        ),
        (
            "dtstart='20270101T000000' duration='PT10S' freq='minutely' byhour='7' bysecond='0,30'",
            &["2027-06-01T07:59:39"],
            &["2027-06-01T07:59:40", "2027-06-01T08:00:00"],
        ),
        (
            "dtstart='16010101T000000' duration='PT1S' freq='secondly' interval='2' \
             until='99991231T235959Z'",
            &["2027-06-01T00:00:02"],
            &["2027-06-01T00:00:03"],
        ),
    ] {
        assert_periods("time-switch", time, inside, outside);
    }
}

#[test]
fn rfc2445_4_3_10_rules_select_these_days() {
    for (start, rule, days) in [
        ("20270130", "freq='daily' interval='10' count='3'", "01-30 02-09 02-19"),
        ("20270130", "freq='daily' until='20270201'", "01-30 01-31 02-01"),
        ("20270105", "freq='weekly' byday='FR' count='3'", "01-05 01-08 01-15"),
        ("20270105", "freq='weekly' count='1'", "01-05"),
        (
            "20270105",
            "freq='weekly' interval='2' byday='TU,SU' count='4'",
            "01-05 01-10 01-19 01-24",
        ),
        (
            "20270105",
            "freq='weekly' interval='2' byday='TU,SU' count='4' wkst='SU'",
            "01-05 01-17 01-19 01-31",
        ),
        ("20260131", "freq='monthly' until='20270601'", "01-31 03-31 05-31"),
        ("20260101", "freq='monthly' interval='6' bymonthday='2,-1'", "01-02 01-31 07-02 07-31"),
        ("20260101", "freq='monthly' bymonth='2,3' byday='1MO,-1FR'", "02-01 02-26 03-01 03-26"),
        ("20260101", "freq='monthly' byday='FR' bymonthday='13'", "08-13"),
        (
            "20260101",
            "freq='monthly' bymonth='1,2' byday='MO,TU,WE,TH,FR' bysetpos='-1'",
            "01-29 02-26",
        ),
        ("19991225", "freq='yearly'", "12-25"),
        ("20240229", "freq='yearly'", ""),
        ("20260101", "freq='yearly' bymonth='11' byday='4TH'", "11-25"),
        ("20260101", "freq='yearly' byday='20MO'", "05-17"),
        ("20260101", "freq='yearly' byyearday='100,-306'", "03-01 04-10"),
        ("20260101", "freq='yearly' byweekno='1,-1' byday='MO'", "01-04 12-27"),
    ] {
        assert_eq!(days_of(start, rule), days, "{rule}");
    }
}
