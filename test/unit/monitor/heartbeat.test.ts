import { afterAll, beforeEach, describe, expect, test } from "bun:test";
import { checkedHeartbeat } from "../../../src/commands/monitor.ts";
import { heartbeatProblem, isToBeat, openHeartbeat } from "../../../src/monitor/heartbeat.ts";

let answer: () => Response;
let calls: string[];
const service = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  fetch({ method, url }) {
    calls.push(`${method} ${url.replace(service.url.origin, "")}`);
    return answer();
  },
});
const address: string = `${service.url}api/push/secret?status=up`;
beforeEach(() => {
  answer = () => new Response("OK");
  calls = [];
});
afterAll(() => service.stop(true));

describe("the heartbeat", () => {
  test("requests the URL unchanged, at most twice a minute, and only while that is wanted", async () => {
    const heartbeat = openHeartbeat(address);
    for (const nowMs of [0, 3_000, 29_000, 30_000]) expect(await heartbeat.beat(true, nowMs)).toEqual([]);
    expect(heartbeat.isBeating).toBe(true);
    await heartbeat.beat(false, 90_000);
    expect(heartbeat.isBeating).toBe(false);
    expect(calls).toEqual(Array(2).fill("GET /api/push/secret?status=up"));
  });

  test("stops while a guest is not protected, and says so once", async () => {
    const heartbeat = openHeartbeat(address);
    await heartbeat.beat(true, 0);
    const message = "The heartbeat has been stopped, because guest 100 is late";
    expect(await heartbeat.beat(true, 60_000, "guest 100 is late")).toEqual([{ ok: false, message }]);
    expect(await heartbeat.beat(true, 120_000, "guest 100 is late")).toEqual([]);
    expect([calls.length, heartbeat.isBeating]).toEqual([1, false]);
    await heartbeat.beat(true, 180_000);
    expect([calls.length, heartbeat.isBeating]).toEqual([2, true]);
  });

  test("sends nothing without a URL", async () => {
    const heartbeat = openHeartbeat("");
    expect(await heartbeat.beat(true, 0)).toEqual([]);
    expect(heartbeat.isBeating).toBe(false);
  });

  test("reports once that its requests fail, and once that they work again", async () => {
    const heartbeat = openHeartbeat(address);
    answer = () => new Response("", { status: 503 });
    const message = "The heartbeat cannot be sent: the server returned HTTP 503";
    expect(await heartbeat.beat(true, 0)).toEqual([{ ok: false, message }]);
    expect(await heartbeat.beat(true, 60_000)).toEqual([]);
    expect(heartbeat.isBeating).toBe(false);
    answer = () => new Response(null, { status: 204 });
    expect(await heartbeat.beat(true, 120_000)).toEqual([
      { ok: true, message: "The heartbeat is being sent again" },
    ]);
  });

  test.each([
    ["the service does not recognize this URL", () => new Response("OK (not found)")],
    ["the server returned HTTP 302", () => Response.redirect(`${service.url}login`)],
  ])("does not count a request if %s", async (message, response) => {
    answer = response;
    expect(await heartbeatProblem(address)).toBe(message);
    expect(calls).toHaveLength(1);
  });
});

describe("the heartbeat is sent by", () => {
  const members = (third: { online: boolean | null; offOnPurpose?: boolean }) => [
    { name: "pve1", here: false, online: true },
    { name: "pve2", here: true, online: true },
    { name: "pve3", here: false, ...third },
  ];

  test("the first node whose requests succeed", () => {
    const all = members({ online: true });
    expect(isToBeat(all, true, (name) => name === "pve1")).toBe(false);
    expect(isToBeat(all, true, (name) => name !== "pve1")).toBe(true);
    expect(isToBeat(all, true, () => false)).toBe(true);
  });

  test("no node without quorum, or while a node is unexpectedly offline", () => {
    const nobody = () => false;
    expect(isToBeat(members({ online: true }), false, nobody)).toBe(false);
    expect(isToBeat(members({ online: false }), true, nobody)).toBe(false);
    expect(isToBeat(members({ online: null }), true, nobody)).toBe(false);
    expect(isToBeat(members({ online: false, offOnPurpose: true }), true, nobody)).toBe(true);
  });
});

describe("--heartbeat", () => {
  test("takes an address or off, and keeps what is there without the flag", async () => {
    expect(await checkedHeartbeat({ heartbeat: ` ${address}\r\n` })).toBe(address);
    expect(await checkedHeartbeat({ heartbeat: "off" })).toBe("");
    expect(await checkedHeartbeat({})).toBeUndefined();
  });

  test.each(["", "example.com/secret", "ftp://example.com/secret", "https://example.com/secret # home"])(
    "refuses %p without showing it",
    async (heartbeat) => {
      const error: unknown = await checkedHeartbeat({ heartbeat }).catch((thrown: unknown) => thrown);
      expect(error).toMatchObject({ code: "E_USAGE" });
      expect(JSON.stringify(error) + String(error)).not.toContain("secret");
    },
  );

  test("does not share standard input with the webhooks", async () => {
    await expect(checkedHeartbeat({ heartbeat: "-", webhookFile: "-" })).rejects.toThrow("cannot both read");
  });
});
