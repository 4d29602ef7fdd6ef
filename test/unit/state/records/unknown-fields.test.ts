import { describe, expect, test } from "bun:test";
import { z } from "zod";
import { fieldsOf } from "../../../../src/host/json.ts";
import { parseState, type StateFile } from "../../../../src/host/state-file.ts";
import { updateState, writeState } from "../../../../src/state/records/access.ts";
import { FAILOVERS_STATE } from "../../../../src/state/records/failover-format.ts";
import { isOpen } from "../../../../src/state/records/failovers.ts";
import { PLANNED_ABSENCE_STATE } from "../../../../src/state/records/planned-absence.ts";
import { identityOf, nextText, storedSchema } from "../../../../src/state/records/unknown-fields.ts";
import { STATE_FILES } from "../../../../src/state/registry/registry.ts";
import { fakeHost } from "../../fake-host.ts";

const VALUES = [
  ...[1, true, "pve1", "100", "10.0.0.1", "10.0.0.0/24", "02:00:00:00:00:01", "net0", "knet_ping"],
  ...["local:vm-100-disk-0", "tank/kept-100", "23:00-07:00", "device {}\n", "a".repeat(64)],
  ...["2027-01-01T00:00:00Z", "auto-20270101-0000", "a".repeat(10), "/srv/photos"],
];

/** A value with all optional fields, in which each object has a field `later` that says where it is. */
function sampleOf(schema: unknown, path: string): unknown {
  const stored = storedSchema(schema);
  if (stored instanceof z.ZodArray) return [sampleOf(stored.element, path)];
  if (stored instanceof z.ZodTuple) return stored.def.items.map((one) => sampleOf(one, path));
  if (stored instanceof z.ZodUnion) return sampleOf(stored.options[0], path);
  if (stored instanceof z.ZodRecord)
    return { [String(sampleOf(stored.keyType, path))]: sampleOf(stored.valueType, path) };
  if (stored instanceof z.ZodEnum) return stored.options[0];
  if (stored instanceof z.ZodLiteral) return stored.value;
  if (!(stored instanceof z.ZodObject))
    return VALUES.find((one) => stored instanceof z.ZodType && stored.safeParse(one).success);
  const fields = Object.entries(stored.shape).map(([key, one]) => [key, sampleOf(one, `${path}.${key}`)]);
  return { ...Object.fromEntries(fields), later: path };
}

const marksIn = (text = "") =>
  text
    .replace(/\s/g, "")
    .match(/"later":"[^"]*"/g)
    ?.sort();

/** The names of the lists whose entries have nothing that identifies them. */
function anonymousLists(value: unknown, name: string): string[] {
  if (!Array.isArray(value)) return [...fieldsOf(value)].flatMap(([key, one]) => anonymousLists(one, key));
  const isAnonymous = fieldsOf(value[0]).size > 0 && identityOf(name, value[0]) === "";
  return isAnonymous ? [name] : anonymousLists(value[0], name);
}

describe.each(STATE_FILES.filter(({ text }) => !text).map((file) => [file.path, file] as const))(
  "%s",
  (path, file) => {
    const sample = sampleOf(file.schema, "file");
    const text = JSON.stringify(sample);

    test("keeps the fields of a later release at every depth", async () => {
      const { transport } = fakeHost({ [path]: text }, {});
      const known = parseState(file, text);
      expect(JSON.stringify(known)).not.toContain("later");
      await writeState(transport, file, known);
      expect(await transport.text(path)).not.toBe(text);
      expect(marksIn(await transport.text(path))).toEqual(marksIn(text));
    });

    test("has an identity for the entries of each list", () => {
      expect(anonymousLists(sample, "")).toEqual([]);
    });
  },
);

test("a field follows its entry through an update, and a known field stays deleted", async () => {
  const record = {
    lost: "pve1",
    keeper: "pve2",
    takenMs: 1,
    copiedMs: 0,
    pools: [],
    jobs: [],
    mustStart: false,
    stage: "away",
    kept: [],
  };
  const takeovers = ["100", "101"].map((guest) => ({ ...record, guest, trouble: "stuck", later: guest }));
  const { path } = FAILOVERS_STATE;
  const { transport } = fakeHost(
    { [path]: JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }) },
    {},
  );
  await updateState(transport, FAILOVERS_STATE, (file) => {
    const [, second] = file?.records.filter(isOpen) ?? [];
    const saving = second && ({ ...second, stage: "saving", obstacle: undefined } as const);
    return saving && { tests: [], records: [saving, { ...saving, guest: "102" }] };
  });
  expect(JSON.parse((await transport.text(path)) ?? "").takeovers).toEqual([
    { ...record, guest: "101", stage: "saving", later: "101" },
    { ...record, guest: "102", stage: "saving" },
  ]);
});

test("the list of absent nodes keeps the words of a later release", () => {
  const file: StateFile<unknown> = PLANNED_ABSENCE_STATE;
  const text = "# schemaVersion 1\n100.64.0.2 pve2 catches-up until=5\n100.64.0.3 pve3 cold\n";
  expect(nextText(file, parseState(file, text), text)).toBe(text);
});
