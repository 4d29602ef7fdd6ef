import { afterAll, beforeEach, describe, expect, spyOn, test } from "bun:test";
import { clock } from "../../../src/host/clock.ts";
import { poll } from "../../../src/host/run.ts";
import type { RunRequest, RunState } from "../../../src/monitor/runs/protocol.ts";
import { ANSWER_MS } from "../../../src/monitor/runs/run.ts";
import { isRunnable, TICKET_HEADER } from "../../../src/monitor/runs/runnable.ts";
import { listen } from "../../../src/monitor/server.ts";
import { checkLogin } from "../../../src/pve/login.ts";
import { ROOT_TICKET, serveRuns } from "./run-service.ts";

test.each([
  ["failover pve1", true],
  ["failover home 100 104 --test", true],
  ["failback", true],
  ["failback pve1 100", true],
  ["restore 100 auto-20270101-0300", true],
  ["failover", false],
  ["failover --test", false],
  ["failover pve1 --yes", false],
  ["failover --yes pve1", false],
  ["failover --unreplicated 100", false],
  ["failover --scheduled run", false],
  ["failover pve1 --accept-risk node-is-off", false],
  ["failback --undo", false],
  ["failback pve1 --test", false],
  ["restore 100 --delete", false],
  ["restore 100 saved-0101-030000 --delete", false],
  ["restore /mnt/photos yesterday", false],
  ["failover pve1\n", false],
  ["leave", false],
])("whether the dashboard may run %j is %p", (line, expected) => {
  expect(isRunnable(line.split(" "))).toBe(expected);
});

describe("a command from the dashboard", async () => {
  const service = await serveRuns();
  const nothing = { text: "" };
  const server = await listen("127.0.0.1", 28_031, () => ({
    ...{ facts: nothing, view: nothing, metrics: nothing, history: () => nothing, members: [], names: [] },
    ...{ ageMs: () => 0, badge: () => "", runsSocket: service.socket },
  }));
  beforeEach(service.reset);
  afterAll(async () => {
    server.stop();
    await service.stop();
  });

  const LOGIN = { [TICKET_HEADER]: ROOT_TICKET };
  const START = { kind: "start", words: ["failover", "pve1"] } satisfies RunRequest;
  const post = (request: RunRequest, headers: Record<string, string> = LOGIN) =>
    fetch("http://127.0.0.1:28031/api/run", { method: "POST", headers, body: JSON.stringify(request) });
  const until = async (holds: (state: RunState) => boolean) => {
    const found = await poll(60_000, 20, async () => {
      const state = (await (await post({ kind: "look" })).json()) as RunState;
      return holds(state) ? state : undefined;
    });
    if (!found) throw new Error("the command has not got that far");
    return found;
  };
  const nextQuestion = async () => (await until(({ question }) => question !== null)).question?.id ?? "";
  const answer = async (text: string) => post({ kind: "answer", question: await nextQuestion(), text });
  const ended = () => until(({ exitCode }) => exitCode !== null);

  test.each([
    ["no login", {}, 401],
    ["only the cookie", { cookie: `PVEAuthCookie=${encodeURIComponent(ROOT_TICKET)}` }, 401],
    ["a ticket that Proxmox rejects", { [TICKET_HEADER]: ROOT_TICKET.replace("::", "::A") }, 401],
    ["a login that awaits its second factor", { [TICKET_HEADER]: "PVE:!tfa!%7B%7D:6B6A0000::c2ln" }, 401],
    ["another user", { [TICKET_HEADER]: "PVE:sam@pve:6B6A0000::c2ln" }, 401],
    ["another site", { ...LOGIN, "sec-fetch-site": "cross-site" }, 403],
    ["another port of the node", { ...LOGIN, "sec-fetch-site": "same-site" }, 403],
  ])("is refused for %s", async (_, headers, status) => {
    for (const request of [START, { kind: "look" } as const])
      expect((await post(request, headers)).status).toBe(status);
    expect(service.started).toEqual([]);
  });

  test("is refused by the root side too, whatever the monitor passes on", async () => {
    const direct = (headers: Record<string, string>, request: unknown) =>
      fetch("http://localhost/", {
        unix: service.socket,
        method: "POST",
        headers,
        body: JSON.stringify(request),
      });
    expect((await direct({}, START)).status).toBe(401);
    expect((await direct(LOGIN, { ...START, words: [...START.words, "--yes"] })).status).toBe(400);
    expect((await direct(LOGIN, { ...START, more: "x".repeat(5_000) })).status).toBe(400);
    expect(service.started).toEqual([]);
  });

  test("does not pass for a login while Proxmox does not respond", async () => {
    expect(await checkLogin(ROOT_TICKET, "http://127.0.0.1:28032")).toBe("unknown");
  });

  test("shows its plan, and executes it only after both answers", async () => {
    await post(START);
    expect((await post(START)).status).toBe(409);
    const first = await nextQuestion();
    await answer("yes");
    const { rows } = await until(({ question }) => question?.text === "Continue?");
    expect(rows.slice(-3).map(({ style, text }) => `${style} ${text}`)).toEqual([
      "heading Plan",
      "step 1. start guest 100 on pve2",
      "warning It loses 4 min of changes.",
    ]);
    // A second tab still shows the first question.
    expect((await post({ kind: "answer", question: first, text: "yes" })).status).toBe(409);
    await answer("yes");
    const end = await ended();
    expect([end.exitCode, end.rows.at(-1)?.text]).toEqual([0, "1 of 1, guest 100: started"]);
    expect(service.started).toEqual([START.words]);
  });

  test("takes no answer to the plan of an earlier run", async () => {
    await post(START);
    const earlier = await nextQuestion();
    await answer("no");
    await ended();
    await post(START);
    await nextQuestion();
    expect((await post({ kind: "answer", question: earlier, text: "yes" })).status).toBe(409);
    await answer("Yes please");
    const { exitCode, rows } = await ended();
    expect([exitCode, rows.at(-1)]).toMatchObject([1, { style: "warning", text: "pve1 may be running" }]);
  });

  test("is stopped only by a request that names its run", async () => {
    await post(START);
    const { id } = await until(({ question }) => question !== null);
    await post({ kind: "stop", run: "an earlier one" });
    await answer("yes");
    await until(({ question }) => question?.text === "Continue?");
    await post({ kind: "stop", run: id });
    const { exitCode, question, rows } = await ended();
    expect([exitCode === 0, question, rows.at(-1)?.style]).toEqual([false, null, "warning"]);
  });

  test("is not passed on if the request is too large", async () => {
    expect((await post({ kind: "stop", run: "x".repeat(5_000) })).status).toBe(413);
  });

  test("counts silence as No", async () => {
    const { after } = clock;
    using _ = spyOn(clock, "after").mockImplementation((ms, action) =>
      after(ms === ANSWER_MS ? 1 : ms, action),
    );
    await post(START);
    const { exitCode, rows } = await ended();
    expect(exitCode).toBe(1);
    expect(rows.map(({ text }) => text).join()).toContain("Nobody has answered within 5 minutes");
  });
});
