import { expect, test } from "bun:test";
import { parseGivenSettings } from "../../../../src/links/forecast/given-settings.ts";

function read(text: string) {
  const ignored: string[] = [];
  return { ...parseGivenSettings(text, "f", (sentence) => ignored.push(sentence)), ignored };
}
const totem = (...lines: string[]) => ["totem {", ...lines, "}"].join("\n");

test("a file as Proxmox writes it needs no remark, whatever its line ends", () => {
  const link = ["interface {", "linknumber: 0", "}"];
  const keys = ["cluster_name: home", "config_version: 3", "ip_version: ipv4-6", "link_mode: passive"];
  const text = `logging {\n  debug: off\n}\n${totem(...keys, ...link, "secauth: on", "token: 12000", "version: 2")}`;
  for (const end of ["\n", "\r\n", "\r"])
    expect(read(text.replaceAll("\n", end))).toMatchObject({ token: 12_000, ignored: [] });
});

test.each([
  [totem("version: 2", "token 12000"), 'line 3, "token 12000"'],
  [totem("token = 12000"), "line 2"],
  [totem("Token: 12000"), 'line 2: the key "Token" is not understood, and probably means token'],
  [totem("token: 12s"), "line 2: token needs a whole number"],
  [totem("token_coefficient:"), "line 2: token_coefficient needs a whole number"],
  [`${totem()}\n${totem("token: 12000")}`, "line 3 begins a second totem section"],
  ['{"token": 12000, "token_coeficient": 125}', '"token_coeficient" is not understood'],
  ['{"totem": {"token": 12000, "tokenCoefficient": 125}}', "probably means token_coefficient"],
  ['{"token": 12000, "token": 3000}', 'repeats the key "token"'],
  ['{"token": 1000000000}', "at most 600000"],
  ['{"token": 100, "token_retransmits_before_loss_const": 200}', "less than 30 ms"],
])("%p is refused", (text, why) => expect(() => read(text)).toThrow(why));

test.each([
  [totem("token: 12000", "window_size: 20"), 'line 3: the key "window_size"'],
  [`${totem("token: 12000")}\nquorum {\ntoken: 5000\n}`, "line 5: token"],
  [totem("token: 12000", "interface {", "token: 5000", "}"), "line 4: token"],
  [totem("token: 5000", "token: 12000"), "lines 2 and 3"],
  ['{"token": 12000, "comment": "May"}', '"comment"'],
  ['{"totem": {"token": 12000}, "join": 60}', '"join"'],
])("in %p, what has no effect is named", (text, named) => {
  expect(read(text)).toMatchObject({ token: 12_000, ignored: [expect.stringContaining(named)] });
});

test("nothing is shown of a file that is no corosync.conf", () => {
  expect(() => read("pve1=madeUp\n")).toThrow(/^(?!.*madeUp).*no totem section/);
});
