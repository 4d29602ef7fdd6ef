import { describe, expect, test } from "bun:test";
import { UserError } from "../../../../src/errors.ts";
import { type LatencyMatrix, parseLatencyMatrix } from "../../../../src/links/forecast/matrix.ts";
import { fullMesh, without } from "../../../../src/links/forecast/mesh.ts";

const hosts = [{ name: "a", nodeid: 20 }, { name: "b", nodeid: 10 }, { name: "c" }];
const json = (links: unknown[], more: object = {}) =>
  parseLatencyMatrix(JSON.stringify({ schemaVersion: 1, hosts, links, ...more }), "m.json");
const csv = (...lines: string[]) =>
  parseLatencyMatrix(["from,to,rtt_ms,jitter_ms,loss", ...lines].join("\n"), "m.csv");
const read = (text: string) => {
  const ignored: string[] = [];
  return { matrix: parseLatencyMatrix(text, "m", { onIgnored: (one) => ignored.push(one) }), ignored };
};
const errorOf = (work: () => unknown): UserError => {
  try {
    work();
  } catch (error) {
    if (error instanceof UserError) return error;
    throw error;
  }
  throw new Error("no error");
};

describe("a latency matrix from JSON", () => {
  test("keeps the node IDs and the given figures of each link", () => {
    const matrix = json([
      { from: "a", to: "b", rttMs: 20, jitterMs: 2, sent: 40, lost: 1, mtu: 1280, path: "direct" },
    ]);
    expect(matrix.hosts).toEqual(hosts);
    expect(matrix.links[0]?.[1]).toEqual({
      rttMs: 20,
      oneWayMs: 10,
      jitterMs: 2,
      loss: 0.025,
      sent: 40,
      lost: 1,
      mtu: 1280,
      path: "direct",
    });
  });

  test("fills a missing direction from the other, its one-way delay from what is left of the RTT", () => {
    const matrix = json([
      { from: "a", to: "b", rttMs: 100, oneWayMs: 70, jitterMs: 3, loss: 0.01, mtu: 1280 },
    ]);
    expect(matrix.links[1]?.[0]).toEqual({ rttMs: 100, oneWayMs: 30, jitterMs: 3, loss: 0.01 });
  });

  test("uses half the RTT if no one-way delay is given, and the remainder if one is", () => {
    const matrix = json([
      { from: "a", to: "b", rttMs: 100, oneWayMs: 70 },
      { from: "b", to: "a", rttMs: 102 },
      { from: "a", to: "c", rttMs: 10 },
    ]);
    expect(matrix.links[1]?.[0]?.oneWayMs).toBe(32);
    expect(matrix.links[2]?.[0]?.oneWayMs).toBe(5);
  });

  test("leaves an unmeasured pair unknown", () => {
    expect(json([]).links[0]?.[1]).toBeUndefined();
  });

  test("names the keys that it does not know, and tolerates a byte order mark", () => {
    const bursts = { perHour: 1, meanMs: 5, los: 0.5 };
    const links = [{ from: "a", to: "b", rttMs: 1, jitter: 2 }];
    const file = {
      schemaVersion: 1,
      hosts: [{ name: "a", nodeId: 1, bursts }, { name: "b" }],
      links,
      by: "me",
    };
    const { matrix, ignored } = read(`\uFEFF${JSON.stringify(file)}`);
    expect(matrix.hosts.length).toBe(2);
    expect(ignored.map((sentence) => /"(\w+)"/.exec(sentence)?.[1])).toEqual([
      "by",
      "nodeId",
      "los",
      "jitter",
    ]);
  });

  test.each([
    ["a negative RTT", [{ from: "a", to: "b", rttMs: -1 }], "link a to b, rttMs"],
    ["an absurd RTT", [{ from: "a", to: "b", rttMs: 90_000 }], "10 s"],
    ["a negative jitter", [{ from: "a", to: "b", rttMs: 1, jitterMs: -1 }], "jitterMs"],
    ["loss in per cent", [{ from: "a", to: "b", rttMs: 1, loss: 5 }], "0.05 for 5 %"],
    ["a host that is not in the file", [{ from: "a", to: "x", rttMs: 1 }], "no host x"],
    ["a link to itself", [{ from: "a", to: "a", rttMs: 1 }], "to itself"],
    [
      "a link twice",
      [
        { from: "a", to: "b", rttMs: 1 },
        { from: "a", to: "b", rttMs: 2 },
      ],
      "listed twice",
    ],
    ["one way longer than both", [{ from: "a", to: "b", rttMs: 1, oneWayMs: 2 }], "greater than rttMs"],
    [
      "more lost than sent",
      [{ from: "a", to: "b", rttMs: 1, sent: 2, lost: 3 }],
      "lost is greater than sent",
    ],
    ["a text for a number", [{ from: "a", to: "b", rttMs: "1" }], "rttMs"],
  ])("refuses %s, and names it", (_, links, message) => {
    const error = errorOf(() => json(links));
    expect(error.code).toBe("E_MATRIX");
    expect(error.message).toContain(message);
  });

  test.each([
    ["no JSON", "{", "not valid JSON"],
    ["a comment", "// in May\n{}", "not valid JSON"],
    ["a key twice", '{"links":[],\n"links":[]}', 'line 2 repeats the key "links"'],
    ["another version", '{"schemaVersion":2,"hosts":[{"name":"a"}],"links":[]}', "schemaVersion"],
    ["no host", '{"schemaVersion":1,"hosts":[],"links":[]}', "at least one host is required"],
    [
      "a host twice",
      '{"schemaVersion":1,"hosts":[{"name":"a"},{"name":"a"}],"links":[]}',
      "a is listed twice",
    ],
    [
      "an id twice",
      '{"schemaVersion":1,"hosts":[{"name":"a","nodeid":1},{"name":"b","nodeid":1}],"links":[]}',
      "nodeid 1",
    ],
    ["an id of 0", '{"schemaVersion":1,"hosts":[{"name":"a","nodeid":0}],"links":[]}', "nodeid"],
  ])("refuses %s", (_, text, message) => {
    const error = errorOf(() => parseLatencyMatrix(text, "m.json"));
    expect(error.code).toBe("E_MATRIX");
    expect(error.message).toContain(message);
  });
});

describe("a latency matrix from CSV", () => {
  test("has its hosts in the order of their first mention, and may leave jitter and loss empty", () => {
    const matrix = csv('"a","b",20,2,0.01', "", "c,a,30,,\r", "b,c,40");
    expect(matrix.hosts.map(({ name }) => name)).toEqual(["a", "b", "c"]);
    expect(matrix.links[1]?.[0]).toEqual({ rttMs: 20, oneWayMs: 10, jitterMs: 2, loss: 0.01 });
    expect(matrix.links[0]?.[2]).toEqual({ rttMs: 30, oneWayMs: 15, jitterMs: 0 });
  });

  test.each([
    ["another header", "von,nach\na,b", "CSV with the header"],
    ["nothing", "", "CSV with the header"],
    ["a word for a number", "from,to,rtt_ms,jitter_ms,loss\na,b,fast,,", "line 2: rtt_ms is not a number"],
    ["a line without RTT", "from,to,rtt_ms,jitter_ms,loss\na,b,,,", "line 2 has no rtt_ms"],
    ["a line without host", "from,to,rtt_ms,jitter_ms,loss\na,,1,,", "line 2"],
    ["a decimal comma", "from,to,rtt_ms\na,b,21,5", "line 2 has a value in column 4, which has no header"],
    ["another unit", "from,to,rtt_us\na,b,900", 'no column rtt_ms, and "rtt_us" is not understood'],
    ["another unit in a cell", "from,to,rtt_ms\na,b,2 s", "line 2: rtt_ms is not a number"],
    ["a column twice", "from,to,rtt_ms,loss,Loss\na,b,1,0,0", '"Loss" repeats'],
    [
      "an open quote",
      'from,to,rtt_ms,note\na,b,1,\na,c,1,"slow\nb,c,1,\n',
      "a cell after line 2 does not end",
    ],
    ["a word below a title", "Links\r\nfrom,to,rtt_ms\r\n# May\r\n\r\na,b,fast", "line 5: rtt_ms"],
    ["six columns", "from,to,rtt_ms,jitter_ms,loss\na,b,1,2,0,9", "line 2"],
    ["loss in per cent", "from,to,rtt_ms,jitter_ms,loss\na,b,1,2,3", "link a to b, loss"],
  ])("refuses %s, with the line", (_, text, message) => {
    const error = errorOf(() => parseLatencyMatrix(text, "m.csv"));
    expect(error.code).toBe("E_MATRIX");
    expect(error.message).toContain(message);
  });
});

describe("a full mesh", () => {
  const holed = csv("a,b,10,,0", "b,c,10,,0", "c,d,10,,0", "a,c,10,,0", "a,d,10,,0");

  test("is refused for a matrix with a hole, which is named, with the host to leave out", () => {
    const error = errorOf(() => fullMesh(holed));
    expect(error.code).toBe("E_MATRIX_HOLES");
    expect(error.message).toContain("b and d");
    expect(error.fix).toContain("--without b");
    expect(fullMesh(without(holed, ["b"])).hosts.length).toBe(3);
  });

  test("is refused where one direction of a pair is dead", () => {
    const dead = csv("a,b,10,,0", "b,a,10,,1", "b,c,10,,0", "a,c,10,,0");
    const error = errorOf(() => fullMesh(dead));
    expect(error.code).toBe("E_DEAD_PAIR");
    expect(error.message).toContain("a and b");
  });

  test("is refused for one host", () => {
    const one: LatencyMatrix = { hosts: [{ name: "a" }], links: [[undefined]] };
    expect(errorOf(() => fullMesh(one))).toMatchObject({ code: "E_MATRIX" });
  });

  test("knows the hosts that may be left out", () => {
    const error = errorOf(() => without(holed, ["x"]));
    expect(error.code).toBe("E_MATRIX");
    expect(error.fix).toContain("a, b, c, d");
  });
});

describe("a latency matrix as spreadsheets and tailmox save it", () => {
  const links = csv("home,parents,21.5,1.2,0.003", "parents,fra1,18.25,,").links;

  test.each([
    [
      "semicolons and decimal commas",
      "from;to;rtt_ms;jitter_ms;loss\r\nhome;parents;21,5;1,2;0,003\r\nparents;fra1;18,25;;\r\n",
    ],
    [
      "tabs, a title above, empty lines",
      "Lines of our houses\t\t\t\t\n\nFrom\tTo\tRTT_ms\tJitter_ms\tLoss\nhome\tparents\t21.5\t1.2\t0.003\nparents\tfra1\t18.25\t\t\n",
    ],
    [
      "quotes",
      '"from","to","rtt_ms","jitter_ms","loss"\n"home","parents","21,5","1,2","0,003"\n"parents","fra1","18,25"\n',
    ],
    [
      "spaces before quotes, and stray quotes",
      '"Our" links\nfrom, to, rtt_ms, jitter_ms, loss, note\nhome, "parents", "21,5", 1.2, 0.003, 19" rack\nparents, fra1, 18.25\n',
    ],
    ["mixed line ends", "from,to,rtt_ms,jitter_ms,loss\r\nhome,parents,21.5,1.2,0.003\nparents,fra1,18.25\r"],
    ["another order", "loss,to,from,jitter_ms,rtt_ms\n0.003,parents,home,1.2,21.5\n,fra1,parents,,18.25\n"],
    [
      "units, a comment and old line ends",
      "From,To,RTT (ms),Jitter [ms],Loss %\r# in May\rhome,parents,21.5 ms,1.2,0.3\rparents,fra1,18.25\r",
    ],
    ["a percentage", "from,to,rtt_ms,jitter_ms,loss\nhome,parents,21.5,1.2,0.3%\nparents,fra1,18.25\n"],
    [
      "other letter cases",
      "from,to,rtt_ms,jitter_ms,loss\nhome,parents,21.5,1.2,0.003\nParents,FRA1,18.25,,\n",
    ],
  ])("%s", (_, text) => {
    const matrix = parseLatencyMatrix(text, "m.csv");
    expect(matrix.hosts.map(({ name }) => name.toLowerCase())).toEqual(["home", "parents", "fra1"]);
    expect(matrix.links).toEqual(links);
  });

  test("a name is the same host in either encoding of its accent, and with an invisible character", () => {
    expect(csv("caf\u00e9,b,1", "cafe\u0301,c,1", "b\u200B,c,1").hosts.length).toBe(3);
  });

  test("an empty cell between tabs keeps its column", () => {
    const { matrix } = read('from\tto\trtt_ms\tjitter_ms\tloss\n"a"\tb\t20\t\t0.01\n');
    expect(matrix.links[0]?.[1]).toMatchObject({ jitterMs: 0, loss: 0.01 });
  });

  test("names the columns and the lines that it does not read", () => {
    const { matrix, ignored } = read('a,c,9\nfrom,to,note,rtt_ms,los\na,b,"slow, ""DSL""\nline",20,0.1\n');
    expect(matrix.links[0]?.[1]).toEqual({ rttMs: 20, oneWayMs: 10, jitterMs: 0 });
    expect(ignored).toEqual([expect.stringContaining("line 1"), expect.stringContaining('"note", "los"')]);
  });

  test("of more than 100 hosts is refused before its pairs are arranged, unless enough are excluded", () => {
    const star = (count: number) =>
      ["from,to,rtt_ms", ...Array.from({ length: count - 1 }, (_, number) => `home,h${number},20`)].join(
        "\n",
      );
    expect(() => parseLatencyMatrix(star(50_000), "m.csv")).toThrow("50000 hosts");
    expect(() => parseLatencyMatrix(star(101), "m.csv")).toThrow("at most 100");
    expect(parseLatencyMatrix(star(101), "m.csv", { excluded: 1 }).hosts.length).toBe(101);
  });

  test("three columns", () => {
    const matrix = parseLatencyMatrix("from,to,rtt_ms\na,b,20\n", "m.csv");
    expect(matrix.links[0]?.[1]).toEqual({ rttMs: 20, oneWayMs: 10, jitterMs: 0 });
  });

  test("the answer of tailmox latency --json", () => {
    const own = { schemaVersion: 1, hosts, links: [{ from: "A", to: "b", rttMs: 20 }] };
    const said = { schemaVersion: 1, ok: true, result: { durationMs: 5_000, matrix: own } };
    expect(parseLatencyMatrix(JSON.stringify(said), "m.json").links[0]?.[1]?.rttMs).toBe(20);
    expect(without(parseLatencyMatrix(JSON.stringify(own), "m.json"), ["B"]).hosts.length).toBe(2);
  });
});

test("a former header that was made a comment does not name the columns", () => {
  const { matrix, ignored } = read("# from,to,rtt_ms,loss\nfrom,to,loss,rtt_ms\na,b,0,20\n");
  expect([matrix.links[0]?.[1]?.rttMs, ignored]).toEqual([20, []]);
  expect(read("# from,to,rtt_ms\na,b,20\n").matrix.links[0]?.[1]?.rttMs).toBe(20);
});

test("lost pings that contradict the loss are named", () => {
  const header = "from,to,rtt_ms,loss,sent,lost\n";
  expect(read(`${header}a,b,20,0,100,30`).ignored).toEqual([expect.stringContaining('"a to b"')]);
  expect(read(`${header}a,b,20,0.03,1000,33`).ignored).toEqual([]);
});
