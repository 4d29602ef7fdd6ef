import { describe, expect, test } from "bun:test";
import type { Features } from "../../../../src/tailnet/policy/needs.ts";
import { printPolicy } from "../../../../src/tailnet/policy/print.ts";
import { readPolicy } from "../../../../src/tailnet/policy/read-policy.ts";
import { formatMissing, reportOn } from "../../../../src/tailnet/policy/report.ts";
import { type Dialect, parsePolicyText } from "../../../../src/tailnet/policy/text.ts";
import { FEATURES } from "./policies.ts";

describe("the report on a policy", () => {
  for (const style of ["grants", "acls"] as const) {
    for (const dialect of ["hosted", "headscale"] as const) {
      test(`what is printed for ${dialect} as ${style} works, with and without each feature, and lets nobody else in`, () => {
        for (const features of variants(dialect)) {
          const report = reportOf(printPolicy(features, style, dialect), features, dialect);
          expect({ features, verdict: report.verdict }).toEqual({ features, verdict: "works" });
          expect(report.excess).toEqual([]);
          expect(report.problems).toEqual([]);
        }
      });
    }
  }

  test("only the ports of the features that are asked for are printed", () => {
    const least: Features = { ...FEATURES, admins: [], console: false, migration: false, service: undefined };
    const ports = printPolicy(least, "grants", "hosted").match(/"(?:tcp|udp|icmp):[^"]*"/g);
    expect(ports).toEqual(['"tcp:22"', '"tcp:8006"', '"tcp:8016"', '"udp:5405-5412"', '"icmp:*"']);
  });

  test("a need names every line that allows it", () => {
    const { needs } = reportOf(
      '{ "tagOwners": { "tag:tailmox": [] }, "grants": [\n{ "src": ["tag:tailmox"], "dst": ["tag:tailmox"], "ip": [\n"tcp:22",\n"udp:5405-5408",\n"udp:5409-5412"] },\n{ "src": ["*"], "dst": ["*"], "ip": ["22"] } ] }',
    );
    expect(needs.map(({ need, lines }) => [need.protocol, need.ports.first, lines])).toContainEqual([
      "tcp",
      22,
      [3, 6],
    ]);
    expect(needs.map(({ need, lines }) => [need.protocol, need.ports.first, lines])).toContainEqual([
      "udp",
      5405,
      [4, 5],
    ]);
  });

  test("the missing ports of a range are named, and the line that allows the others", () => {
    const { needs, verdict } = reportOf(
      '{ "tagOwners": { "tag:tailmox": [] },\n"acls": [{ "action": "accept", "src": ["tag:tailmox"],\n"dst": ["tag:tailmox:22,8006,5405-5407,5410"] }] }',
    );
    const corosync = needs.find(({ need }) => need.protocol === "udp");
    expect(verdict).toBe("broken");
    expect(corosync && formatMissing(corosync)).toBe("5408-5409, 5411-5412");
    expect(corosync?.why).toContain("line 3 allows tcp and udp 22, 8006, 5405-5407, 5410");
  });

  test("a destination without a port is refused once, by its line, and lets nobody in", () => {
    const { problems, verdict, needs } = reportOf(`{ "tagOwners": { "tag:tailmox": [] }, "acls": [
      {"action": "accept", "src": ["tag:tailmox"], "dst": ["tag:tailmox"]},
      {"action": "accept", "src": ["tag:tailmox"], "dst": ["10.77.0.0/16"]}] }`);
    expect(verdict).toBe("broken");
    expect(needs.filter(({ answer }) => answer !== "no")).toEqual([]);
    expect(problems.map(({ line, words }) => `${line}: ${words}`)).toEqual([
      '2: "tag:tailmox" has no port after a colon',
      '3: "10.77.0.0/16" has no port after a colon',
    ]);
  });

  test("an empty list of grants lets nobody in, with either control server", () => {
    for (const dialect of ["hosted", "headscale"] as const) {
      const { verdict, needs } = reportOf('{ "grants": [] }', { ...FEATURES, service: undefined }, dialect);
      expect([verdict, needs.filter(({ answer }) => answer !== "no")]).toEqual(["broken", []]);
    }
  });

  test("neither a rule for the owner nor one for Tailscale SSH lets one node reach another", () => {
    const { verdict, needs } = reportOf(
      `{ "tagOwners": { "tag:tailmox": [] }, "acls": [{ "action": "accept", "src": ["mara@"], "dst": ["tag:tailmox:*"] }],
      "ssh": [{ "action": "accept", "src": ["mara@"], "dst": ["tag:tailmox"], "users": ["root"] }] }`,
      { ...FEATURES, admins: ["mara@"], service: undefined },
      "headscale",
    );
    expect(verdict).toBe("broken");
    for (const { need, answer } of needs)
      expect([need.from, answer]).toEqual([need.from, need.from === "admins" ? "yes" : "no"]);
  });

  test("what depends on addresses is unsure without them", () => {
    const text = `{ "tagOwners": { "tag:tailmox": [] }, "hosts": { "one": "100.64.0.1", "two": "100.64.0.2" },
      "grants": [{ "src": ["one", "two"], "dst": ["one", "two"], "ip": ["*"] }, { "src": ["autogroup:admin"], "dst": ["tag:tailmox"], "ip": ["tcp:443", "tcp:8006", "tcp:8016-8017"] }] }`;
    const features = { ...FEATURES, service: undefined };
    expect(reportOf(text, features).verdict).toBe("unsure");
    const at = (last: number) => ({
      name: `pve${last}`,
      tags: ["tag:tailmox"],
      address: { family: "ipv4", address: `100.64.0.${last}`, bits: 32 } as const,
    });
    const read = readPolicy(parsePolicyText(text), "hosted");
    expect(reportOn(read, features, [at(1), at(2)]).needs.every(({ answer }) => answer === "yes")).toBe(true);
    const third = reportOn(read, features, [at(1), at(2), at(3)]);
    expect(third.verdict).toBe("broken");
    expect(third.needs[0]?.why).toBe("no rule lets pve1 reach pve3 at all");
  });

  test("everybody with more access than needed is named, with the line", () => {
    const { excess, verdict } =
      reportOf(`{ "tagOwners": { "tag:tailmox": [], "tag:ci": [] }, "groups": { "group:dev": [] }, "grants": [
      { "src": ["tag:tailmox"], "dst": ["tag:tailmox"], "ip": ["*"] },
      { "src": ["autogroup:admin"], "dst": ["tag:tailmox"], "ip": ["tcp:443", "tcp:8006", "tcp:8016-8017"] },
      { "src": ["autogroup:admin"], "dst": ["svc:tailmox"], "ip": ["tcp:443"] },
      { "src": ["group:dev", "tag:ci"], "dst": ["tag:tailmox"], "ip": ["tcp:8006"] },
      { "src": ["*"], "dst": ["*"], "ip": ["udp:5405"] } ] }`);
    expect(verdict).toBe("too open");
    expect(excess).toEqual([
      { line: 2, who: "tag:tailmox", to: "tag:tailmox", what: "everything", level: "spare" },
      { line: 5, who: "group:dev", to: "tag:tailmox", what: "tcp 8006", level: "web" },
      { line: 5, who: "tag:ci", to: "tag:tailmox", what: "tcp 8006", level: "web" },
      { line: 6, who: "*", to: "*", what: "udp 5405", level: "danger" },
    ]);
  });

  test("without administrators' access the cluster works and the report says what is missing", () => {
    const { verdict, needs } = reportOf(printPolicy({ ...FEATURES, admins: [] }, "grants", "hosted"));
    expect(verdict).toBe("incomplete");
    expect(
      needs
        .filter(({ answer }) => answer === "no")
        .every(({ need }) => need.from === "admins" || need.ports.first === 443),
    ).toBe(true);
  });

  test("a cluster works without the ports of tailmox monitor", () => {
    const text = printPolicy(FEATURES, "grants", "hosted").replace(/^.*tcp:8016.*$/gm, "");
    const { verdict, needs } = reportOf(text);
    expect(verdict).toBe("works");
    expect(needs.filter(({ answer }) => answer === "no").map(({ need }) => need.ports.first)).toEqual([
      8016, 8016,
    ]);
  });

  test.each([
    ["tag:1x", "tag names must start with a letter, after 'tag:'"],
    ["tag:my_host", "tag names can only contain numbers, letters, or dashes"],
  ])("a tag that the hosted service refuses is named: %s", (tag, why) => {
    const text = printPolicy(FEATURES, "grants", "hosted").replace(
      '"tagOwners": {',
      `"tagOwners": { "${tag}": [],`,
    );
    const { verdict, problems } = reportOf(text);
    expect(verdict).toBe("broken");
    expect(problems.map(({ words }) => words)).toEqual([`"${tag}": ${why}`]);
  });

  test("a policy without rules allows everything, with either control server", () => {
    const text = '{ "tagOwners": { "tag:tailmox": [] } }';
    expect(reportOf(text).verdict).toBe("too open");
    const open = reportOf(
      text,
      { ...FEATURES, admins: ["autogroup:member"], service: undefined },
      "headscale",
    );
    expect(open.verdict).toBe("too open");
  });

  test("a rule with a posture is only a maybe", () => {
    const { needs } = reportOf(
      '{ "tagOwners": { "tag:tailmox": [] }, "grants": [{ "src": ["tag:tailmox"], "dst": ["tag:tailmox"], "ip": ["*"], "srcPosture": ["posture:x"] }] }',
    );
    expect(needs[0]).toMatchObject({
      answer: "maybe",
      why: "line 1 allows it, depending on the posture of a node",
    });
  });

  test("sets of addresses are read with what they add, remove and include", () => {
    const text = `{ "tagOwners": { "tag:tailmox": [] }, "ipsets": { "ipset:all": ["add 100.64.0.0/10", "remove 100.64.0.2"], "ipset:more": ["add ipset:all"] },
      "grants": [{ "src": ["ipset:more"], "dst": ["ipset:more"], "ip": ["*"] }] }`;
    const read = readPolicy(parsePolicyText(text), "hosted");
    const at = (last: number) => ({
      name: `pve${last}`,
      tags: ["tag:tailmox"],
      address: { family: "ipv4", address: `100.64.0.${last}`, bits: 32 } as const,
    });
    expect(reportOn(read, FEATURES, [at(1), at(3)]).needs[0]?.answer).toBe("yes");
    expect(reportOn(read, FEATURES, [at(1), at(2)]).needs[0]?.answer).toBe("no");
  });

  test("a policy of 1 MB is judged in a few seconds at most", () => {
    const rules = Array.from(
      { length: 9_000 },
      (_, n) =>
        `{ "action": "accept", "src": ["user${n}@example.com", "10.${n % 250}.0.0/16"], "dst": ["tag:tailmox:22,80-90,${n + 1}"] }, // rule ${n}`,
    );
    const text = `{ "tagOwners": { "tag:tailmox": [] }, "acls": [\n${rules.join("\n")}\n] }`;
    expect(text.length).toBeGreaterThan(1_000_000);
    const started = process.cpuUsage();
    expect(reportOf(text).verdict).toBe("broken");
    // bench/policy.ts measures; here only what is out of proportion fails. Not by the clock: others may need the machine.
    expect(process.cpuUsage(started).user).toBeLessThan(5_000_000);
  });
});

function reportOf(text: string, features: Features = FEATURES, dialect: Dialect = "hosted") {
  return reportOn(readPolicy(parsePolicyText(text), dialect), features);
}

function variants(dialect: Dialect): Features[] {
  const hosted = dialect === "hosted";
  const base: Features = {
    ...FEATURES,
    admins: [hosted ? "autogroup:admin" : "autogroup:member"],
    service: hosted ? "svc:tailmox" : undefined,
  };
  return [
    base,
    { ...base, admins: [], service: undefined },
    { ...base, console: false },
    { ...base, migration: false },
    { ...base, service: undefined },
    { ...base, qdevice: "100.64.0.9" },
    { ...base, qdevice: "tag:vote" },
    { ...base, qdevice: "tag:vote", sshAdmins: base.admins },
    { ...base, tag: "tag:pve" },
    { ...base, admins: ["anna@example.com", "bob@example.com"] },
  ];
}
