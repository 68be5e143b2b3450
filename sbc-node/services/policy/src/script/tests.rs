//! Scripts that read, change, look up, loop and fail.

use sbc_contract::consult::{Decision, Findings};
use sbc_contract::rules::Draft;
use sbc_contract::sip::{Limits, parse};

use super::*;

const INVITE: &str = "INVITE sip:004930@sbc SIP/2.0\r\nVia: SIP/2.0/UDP a;branch=z9hG4bK1\r\n\
    From: \"Al\" <sip:100@pbx>;tag=1\r\nTo: <sip:004930@sbc>\r\nCall-ID: c\r\nCSeq: 1 INVITE\r\n\
    X-A: 1\r\nContent-Length: 0\r\n\r\n";

fn source(text: &str) -> LuaSource {
    let config = ScriptConfig {
        name: "policy.lua".to_owned(),
        text: text.into(),
        time: Duration::from_millis(50),
        memory_bytes: 16 << 20,
        on_error: Some(500),
        timer: Some(Duration::from_secs(1)),
    };
    LuaSource::new(config, Arc::default())
}

fn started(text: &str) -> Box<dyn Script> {
    source(text).begin(Instant::now(), 0).unwrap()
}

fn scene() -> Scene {
    let message = parse(INVITE.as_bytes().into(), &Limits::default()).unwrap();
    let findings = Findings { caller_name: Some("ACME".into()), ..Findings::default() };
    Scene { findings, ..Scene::new(Draft::renaming(&message), &"pbx".into()) }
}

fn done(outcome: HookResult) -> (String, Decision) {
    let HookResult::Done(scene, decision) = outcome else { panic!("{outcome:?}") };
    let data = scene.draft.finish().unwrap_or_default();
    (String::from_utf8(data.to_vec()).unwrap(), decision)
}

#[test]
fn a_script_reads_and_changes_a_request() {
    let mut script = started(
        r#"function on_request(req)
             if req.ruri.user:match("^00") then req.ruri.user = "+" .. req.ruri.user:sub(3) end
             req.from.name = req.caller_name .. " " .. req.method
             req:set("X-A", req:header("x-a") + 1)
             req:add("X-B", #req:headers("X-A"))
             req.vars.seen = req.trunk
             req:set("X-C", req.vars.seen)
             req:route("one", {to = "two", ring = 7, headers = {["X-D"] = "d"}, parallel = true})
           end"#,
    );
    assert!(script.has(Hook::Request) && !script.has(Hook::Reply));
    let (text, decision) = done(script.run(Hook::Request, scene()));
    assert!(text.starts_with("INVITE sip:+4930@sbc SIP/2.0\r\n"), "{text}");
    for line in ["From: \"ACME INVITE\" <sip:100@pbx>;tag=1", "X-A: 2", "X-B: 1", "X-C: pbx"] {
        assert!(text.contains(&format!("{line}\r\n")), "{line} in {text}");
    }
    let Decision::Route(targets) = decision else { panic!("{decision:?}") };
    assert_eq!((&*targets[0].to, &*targets[1].to, targets[1].together), ("one", "two", true));
    assert_eq!(targets[1].ring, Some(Duration::from_secs(7)));
}

#[test]
fn a_look_up_suspends_only_its_function() {
    let mut script = started(
        r#"function on_request(req)
             local found, why = sbc.lookup("blocked", req.from.user, 7)
             if found then req:reject(403, found) else req:set("X-Why", why or "nothing") end
           end"#,
    );
    let wait = |script: &mut Box<dyn Script>| match script.run(Hook::Request, scene()) {
        HookResult::Waits(ticket, look_up) => (ticket, look_up),
        outcome => panic!("{outcome:?}"),
    };
    let (one, look_up) = wait(&mut script);
    assert_eq!(
        look_up,
        LookUp { name: "blocked".into(), arguments: vec!["100".into(), "7".into()] }
    );
    let (two, three) = (wait(&mut script).0, wait(&mut script).0);
    let (_, decision) = done(script.resume(two, Ok(Some("spam".into()))));
    assert_eq!(decision, Decision::Reject { status: 403, reason: "spam".into() });
    assert!(done(script.resume(one, Err("no answer".into()))).0.contains("X-Why: no answer\r\n"));
    assert!(done(script.resume(three, Ok(None))).0.contains("X-Why: nothing\r\n"));
    assert!(matches!(script.resume(one, Ok(None)), HookResult::Failed(_)), "it has ended");
}

#[test]
fn a_script_that_loops_exhausts_memory_or_fails_affects_no_other_call() {
    for text in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local t = {} while true do t[#t + 1] = ('x'):rep(1000) .. #t end",
        "error('oops')",
        "req:set('Via', 'x')",
        "req:reject(200)",
        "req.nothing.there = 1",
    ] {
        let mut script =
            started(&format!("function on_request(req) {text} end function on_reply() end"));
        let begun = Instant::now();
        assert!(
            matches!(script.run(Hook::Request, scene()), HookResult::Failed(Some(500))),
            "{text}"
        );
        assert!(begun.elapsed() < Duration::from_secs(5), "{text}");
        assert!(matches!(script.run(Hook::Reply, scene()), HookResult::Done(..)), "{text}");
    }
}

#[test]
fn a_script_reaches_neither_files_nor_processes() {
    for name in
        ["os", "io", "package", "require", "debug", "load", "loadfile", "dofile", "coroutine"]
    {
        let error = source(&format!("assert({name} == nil, 'there is {name}')")).check();
        assert_eq!(error, Ok(()), "{name}");
    }
}

#[test]
fn an_error_names_file_line_and_cause() {
    assert_eq!(
        source("local x = 1\nfunction on_request(req").check().unwrap_err(),
        "[string \"policy.lua\"]:2: ')' expected near <eof>"
            .replace("[string \"policy.lua\"]", "policy.lua")
    );
    let error = source("\n\nerror('bad table')").check().unwrap_err();
    assert_eq!(error, "policy.lua:3: bad table");
    let error = source("function on_startup() error('no') end").begin(Instant::now(), 0).map(drop);
    assert_eq!(error.unwrap_err(), "policy.lua:1: no");
}

#[test]
fn shards_share_a_table_whose_entries_expire() {
    let source = source(
        r#"function on_event(name, facts)
             if name == "ended" then sbc.add("calls:" .. facts.from, 1, 60) end
           end
           function on_request(req)
             req:set("X-Calls", sbc.get("calls:a") or "none")
             sbc.set("short", "x", 0)
             req:set("X-Short", sbc.get("short") or "gone")
             sbc.count("seen")
           end"#,
    );
    let mut one = source.begin(Instant::now(), 0).unwrap();
    let mut two = source.begin(Instant::now(), 1).unwrap();
    one.event("ended", &[("from", "a".to_owned())]);
    one.event("ended", &[("from", "a".to_owned())]);
    let (text, _) = done(two.run(Hook::Request, scene()));
    assert!(text.contains("X-Calls: 2\r\n") && text.contains("X-Short: gone\r\n"), "{text}");
}

#[test]
fn a_timer_runs_on_one_shard() {
    let source = source("function on_timer() sbc.add('ticks') end");
    let now = Instant::now();
    let mut one = source.begin(now, 0).unwrap();
    assert_eq!(source.begin(now, 1).unwrap().deadline(), None);
    assert_eq!(one.deadline(), Some(now + Duration::from_secs(1)));
    one.tick(now + Duration::from_secs(1));
    assert_eq!(one.deadline(), Some(now + Duration::from_secs(2)));
    assert_eq!(source.shared.table.get("ticks", 0).as_deref(), Some("1"));
}

#[test]
fn a_function_that_fails_has_no_effect() {
    let source = source(
        r#"function on_startup() sbc.set("text", "old") sbc.add("sum", 2) end
           function on_request(req)
             sbc.set("text", "new") sbc.set("other", 1) sbc.add("sum", 5) sbc.add("more", 1)
             sbc.set("text", nil) sbc.count("seen")
             if sbc.lookup("x") then sbc.set("text", "kept") else error("oops") end
           end
           function on_event() sbc.add("sum", 1) error("oops") end"#,
    );
    let mut script = source.begin(Instant::now(), 0).unwrap();
    let values = || ["text", "other", "sum", "more"].map(|key| source.shared.table.get(key, 0));
    let before = values();
    assert_eq!(before, [Some("old".to_owned()), None, Some("2".to_owned()), None]);
    let ask = |script: &mut Box<dyn Script>| match script.run(Hook::Request, scene()) {
        HookResult::Waits(ticket, _) => ticket,
        outcome => panic!("{outcome:?}"),
    };
    let ticket = ask(&mut script);
    // Others count on what a function has changed while it waits.
    assert_eq!(source.shared.table.get("sum", 0).as_deref(), Some("7"));
    script.event("ended", &[]);
    assert!(matches!(script.resume(ticket, Ok(None)), HookResult::Failed(_)));
    assert_eq!(values(), before);
    let ticket = ask(&mut script);
    done(script.resume(ticket, Ok(Some("yes".into()))));
    assert_eq!(source.shared.table.get("text", 0).as_deref(), Some("kept"));
    assert_eq!(source.shared.table.get("sum", 0).as_deref(), Some("7"));
}

#[test]
fn every_error_has_function_and_line() {
    for (text, wanted) in [
        ("\n  local x = nil\n  x:match('y')", "on_request: policy.lua:3: attempt to"),
        ("\n  req:set('Via', 'x')", "on_request: policy.lua:2: Via: the SBC writes"),
        ("\n  req.ruri.uri = 'x y'", "on_request: policy.lua:2: uri: this is not a URI"),
        ("\n\n  while true do end", "on_request: policy.lua:3: the time limit is over"),
    ] {
        let source = source(&format!("function on_request(req) {text} end"));
        let mut script = source.begin(Instant::now(), 0).unwrap();
        assert!(matches!(script.run(Hook::Request, scene()), HookResult::Failed(_)), "{text}");
        let errors = source.shared.errors();
        assert!(errors.len() == 1 && errors[0].starts_with(wanted), "{errors:?}, not {wanted}");
    }
}

#[test]
fn a_script_knows_the_last_target_and_writes_fields_of_the_record() {
    let mut script = started(
        r#"function on_failure(req)
             local last = req.tried[#req.tried]
             req.record.last = last.trunk .. " " .. last.status .. " " .. last.peer .. " " .. last.failure
             if sbc.lookup("next", last.trunk) then req:route("two") end
           end"#,
    );
    let tried = vec![sbc_contract::script::Tried {
        trunk: "one".into(),
        peer: Some("192.0.2.1:5060".parse().unwrap()),
        status: 486,
        failure: Some("answered 486 Busy Here".to_owned()),
    }];
    let HookResult::Waits(ticket, look_up) =
        script.run(Hook::Failure, Scene { tried, failure: Some(486), ..scene() })
    else {
        panic!("it does not wait")
    };
    assert_eq!(look_up.arguments, [Box::from("one")]);
    let HookResult::Done(scene, decision) = script.resume(ticket, Ok(Some("yes".into()))) else {
        panic!("it fails")
    };
    assert_eq!(&*scene.fields["last"], "one 486 192.0.2.1:5060 answered 486 Busy Here");
    assert!(matches!(decision, Decision::Route(_)));
}

/// Without the limit, each of these would run for minutes or for ever.
#[test]
fn no_function_of_the_library_outlasts_the_time_limit() {
    for text in [
        "long:match('(%w+)=(%w+)')",
        "long:find('.-.-.-=')",
        "long:gsub('%w*=', '')",
        "long:gsub('', (('%0'):rep(1e4)))",
        "for _ in long:gmatch('a+=') do end",
        "local next = ('=' .. long):gmatch('a*='); next(); next()",
        "('('):rep(1e6):find('%b()')",
        "short:match(('a?'):rep(60) .. short)",
        "(long .. long .. long .. long):find(long .. long .. 'b', 1, true)",
        "(''):rep(math.maxinteger)",
        "table.move({}, 1, 1 << 60, 2)",
        "table.insert(endless, 1, 'x')",
        "table.remove(endless, 1)",
        "table.concat(setmetatable({}, {__index = table.concat}), '', 1, 1 << 60)",
        "local t = {} for i = 1, 2e4 do t[i] = long end table.sort(t)",
        "while true do pcall(string.match, long, '.-=') end",
        "while true do utf8.len(long) end",
    ] {
        let source = source(&format!(
            "local endless = setmetatable({{}}, {{__len = function() return 1 << 60 end}})
             local short = ('a'):rep(60); local long = ('a'):rep(1e3):rep(1e3)
             function on_request(req) {text} end"
        ));
        let mut script = source.begin(Instant::now(), 0).unwrap();
        assert!(matches!(script.run(Hook::Request, scene()), HookResult::Failed(_)), "{text}");
        let errors = source.shared.errors();
        assert!(errors[0].ends_with(": the time limit is over"), "{text}: {errors:?}");
        assert!(errors[0].contains("policy.lua:3:"), "{text}: {errors:?}");
    }
}

#[test]
fn the_limited_library_gives_the_results_and_errors_of_lua() {
    let limited = Lua::new();
    library::limit(&limited).unwrap();
    budget::begin(Duration::from_secs(60));
    for text in [
        "('a=1, b=2'):match('(%w+)=(%w+)', -3)",
        "('a.b'):find('.', 1, true), ('a.b'):find('b', 9), string.find(12345, 34)",
        "('abc'):gsub('%w*', '<%0>')",
        "('abc'):gsub('.', {a = 1, b = false}, 2)",
        "('abc'):gsub('^.', string.upper)",
        "all(('a=1,b='):gmatch('(%w+)=(%w*)')), all(('^a^a'):gmatch('^a', 2)), all(('ab'):gmatch(''))",
        "all(('a'):gmatch('[a'))",
        "('a'):match('%')",
        "string.match(nil, 'a')",
        "('a'):gmatch()",
        "('a'):rep(3, '-'), ('a'):rep(-1), ('%5s'):format('a'), utf8.char(228), utf8.len('ä')",
        "('a'):rep('x')",
        "(function(t) table.sort(t) table.insert(t, 2, 9) table.remove(t, 1) \
           return table.concat(table.move(t, 1, 2, 3), ' ') end)({3, 1, 2})",
        "table.sort({1, 'a'})",
        "table.sort()",
        "table.insert({}, 5, 1)",
    ] {
        let chunk = format!(
            "local function all(next) local t = '' for a, b in next do t = t .. a .. (b or '') .. ';' end \
               return t end
             local results = table.pack(pcall(function() return {text} end))
             for i = 1, results.n do results[i] = tostring(results[i]) end
             return table.concat(results, '|')"
        );
        let run = |lua: &Lua| lua.load(&chunk).set_name("=test").eval::<String>().unwrap();
        assert_eq!(run(&limited), run(&Lua::new()), "{text}");
    }
}

#[test]
fn a_redirection_has_targets_and_options_and_belongs_to_a_new_call() {
    use sbc_contract::consult::{Destination, RedirectTo};
    use sbc_contract::routing::RedirectWith;

    let run = |hook: Hook, arguments: &str| {
        let text = format!("function {}(req) req:redirect({arguments}) end", hook.function());
        started(&text).run(hook, scene())
    };
    let to = |name: &str| Destination { to: name.into(), ..Destination::default() };
    let plain = RedirectWith::default();
    let signed = RedirectWith { identity: true, ..plain };
    for (arguments, target, with) in [
        ("", RedirectTo::Routed, plain),
        ("'a', {to = 'b'}", RedirectTo::Chosen(vec![to("a"), to("b")]), plain),
        ("'a', {with = 'identity'}", RedirectTo::Chosen(vec![to("a")]), signed),
        ("{own_uri = true, with = {'identity'}}", RedirectTo::OwnUri, signed),
    ] {
        assert_eq!(done(run(Hook::Request, arguments)).1, Decision::Redirect(target, with));
    }
    for arguments in ["{with = 'rn'}", "{number = '1'}", "'a', {own_uri = true}", "{'a', 'b'}"] {
        assert!(matches!(run(Hook::Request, arguments), HookResult::Failed(_)), "{arguments}");
    }
    assert!(matches!(run(Hook::Failure, "'a'"), HookResult::Failed(_)));
}
