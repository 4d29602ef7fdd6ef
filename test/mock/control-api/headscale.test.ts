import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { openControlPlane } from "../../../src/tailnet/api/open.ts";
import { parseCredential } from "../../../src/tailnet/keys.ts";

/** As much of headscale as a race needs; the real one is asked in test/lab/policy. */
describe("headscale's API, which knows no versions", () => {
  let policy = "";
  let greeting: string | null = "not asked";
  let refusal = {};
  let server: ReturnType<typeof serve>;
  const serve = () =>
    Bun.serve({
      hostname: "127.0.0.1",
      port: 0,
      routes: {
        "/health": (request) => {
          greeting = request.headers.get("Authorization");
          return Response.json({ status: "pass" });
        },
        "/api/v1/policy/check": () => Response.json(refusal, { status: 400 }),
        "/api/v1/policy": {
          GET: () =>
            policy === ""
              ? Response.json({ message: "acl policy not found" }, { status: 500 })
              : Response.json({ policy }),
          PUT: async (request) => {
            const body: unknown = await request.json();
            if (body !== null && typeof body === "object" && "policy" in body) policy = String(body.policy);
            return Response.json({ policy });
          },
        },
      },
    });
  beforeEach(() => {
    policy = '{ "acls": [] }';
    server = serve();
  });
  afterEach(() => server.stop(true));
  const open = () => openControlPlane(`http://127.0.0.1:${server.port}`, parseCredential("hskey-api-x"));

  test("it is told apart by its page of health, without the key being sent", async () => {
    expect((await open()).kind).toBe("headscale");
    expect(greeting).toBeNull();
  });

  test.each([
    ["0.29", { code: 3, message: "no such tag", details: [] }, "no such tag"],
    [
      "0.30",
      { title: "Bad Request", status: 400, detail: "bad policy", errors: [{ message: "no such tag" }] },
      "bad policy\nno such tag",
    ],
  ])("its reasons are read as %s gives them", async (_, said, likely) => {
    refusal = said;
    await expect((await open()).validatePolicy("{}")).rejects.toMatchObject({
      code: "E_POLICY_REFUSED",
      likely,
    });
  });

  test("a policy that changed between reading and writing is not overwritten", async () => {
    const plane = await open();
    const stored = await plane.policy();
    policy = '{ "grants": [] }';
    expect(await plane.writePolicy("{}", stored)).toBe(false);
    expect(policy).toBe('{ "grants": [] }');
    expect(await plane.writePolicy("{}", await plane.policy())).toBe(true);
    expect(policy).toBe("{}");
  });

  test("a server without any policy is not given one that would close what is open to all", async () => {
    policy = "";
    await expect((await open()).policy()).rejects.toMatchObject({
      code: "E_API_NOT_FOUND",
      likely: expect.stringContaining("Headscale allows all traffic"),
    });
  });
});
