import { expect, test } from "bun:test";
import { serverOf } from "../../../src/monitor/notify.ts";
import { parseWebhooks, removalLines, testWebhooks } from "../../../src/monitor/webhooks.ts";

const HOOK = "https://ntfy.example/family";

test.each([`# phones\n${HOOK}\r\n`, `${HOOK}\u200B`, `"${HOOK}"`, `${HOOK}\r${HOOK}`])(
  "%p is one webhook",
  (text) => {
    expect(parseWebhooks(text)).toEqual([HOOK]);
  },
);

test.each([`ntfy+${HOOK}`, `${HOOK},friends?tags=a,b`, `https://relay.example/?to=${HOOK}`])(
  "%p is kept as it is",
  (url) => {
    expect(parseWebhooks(url)).toEqual([url]);
  },
);

test.each([
  `${HOOK} # my phone`,
  `${HOOK} https://chat.example/b`,
  `${HOOK},https://chat.example/b`,
  `${HOOK};ntfy+https://chat.example/b`,
  `${HOOK},`,
  `${HOOK}…`,
  `${HOOK}.`,
  `${HOOK})`,
  `https://${HOOK}`,
  "https://ntfy.example/$TOPIC",
  `<${HOOK}>`,
  "ntfy.example/family",
])("%p is refused by its line number", (line) => {
  expect(() => parseWebhooks(`# phones\n\n${line}\n`)).toThrow("line 3 of the webhook file");
});

test("a plan names the servers of the webhooks that it removes", () => {
  const other = "https://chat.example/secret";
  expect(removalLines([HOOK], [other, HOOK])).toEqual([]);
  expect(removalLines([], [])).toEqual([]);
  expect(removalLines([HOOK, other], [HOOK]).join()).toMatch(/1 webhook is removed.*: chat\.example\.$/);
  expect(removalLines([HOOK, other], []).join()).toContain(
    "all webhooks are removed (ntfy.example, chat.example)",
  );
});

test("the parts of a URL that may be secret are not shown", () => {
  expect(serverOf("ntfy+https://me:word@push.example.com:8443/topic?auth=x")).toBe("push.example.com:8443");
  expect(serverOf("https://eo1a2b3c4d5e6f7.hooks.example/")).toBe("*.hooks.example");
});

test("each webhook gets a test message in its own format, and has its own result", async () => {
  const received = new Map<string, string>();
  await using server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    async fetch(request) {
      const path = new URL(request.url).pathname;
      received.set(path, await request.text());
      return new Response(null, { status: path === "/gone" ? 404 : 204 });
    },
  });
  const host = `127.0.0.1:${server.port}`;
  const tests = await testWebhooks(
    [`http://${host}/gone`, `http://${host}/chat`, `ntfy+http://${host}/topic`],
    "pve1",
  );
  expect(tests).toEqual([
    { server: host, problem: "the server returned HTTP 404" },
    { server: host, problem: null },
    { server: host, problem: null },
  ]);
  expect(JSON.parse(received.get("/chat") ?? "")).toMatchObject({ title: expect.stringContaining("pve1") });
  expect(received.get("/topic")).toStartWith("This is only a test.");
});
