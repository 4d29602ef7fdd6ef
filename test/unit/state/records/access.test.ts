import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { openState } from "../../../../src/state/records/access.ts";
import { PLANNED_ABSENCE_STATE } from "../../../../src/state/records/planned-absence.ts";
import { FILES } from "../../../../src/state/registry/registry.ts";
import { fakeHost } from "../../fake-host.ts";

const CHANGE = { what: "a test", undo: "nothing" };
const AWAY = PLANNED_ABSENCE_STATE.path;
const hostOf = (transport: Writer) => openHost(transport, openGate(noJournal), noJournal);

test.each(FILES.flatMap(({ state }) => (state ? [[state.path, state] as const] : [])))(
  "%s of a newer release is neither read nor overwritten",
  async (path, file) => {
    const { transport, changes } = fakeHost(
      { [path]: file.text ? "# schemaVersion 2\n" : '{"schemaVersion":2}' },
      {},
    );
    const state = openState(hostOf(transport), file);
    await expect(state.read()).rejects.toThrow("was written by a newer tailmox");
    await expect(state.update(CHANGE, () => undefined)).rejects.toThrow("was written by a newer tailmox");
    expect(changes).toEqual([]);
  },
);

test("an update that keeps the content is no change, even if the file has no version yet", async () => {
  const { transport, changes } = fakeHost({ [AWAY]: "100.64.0.2 pve2\n" }, {});
  await openState(hostOf(transport), PLANNED_ABSENCE_STATE).update(CHANGE, (current) => current);
  expect(changes).toEqual([]);
});

test("an update keeps what another node has written meanwhile", async () => {
  const { transport } = fakeHost({}, {});
  const run: Writer["run"] = async (argv, options) => {
    await transport.write(AWAY, "100.64.0.2 pve2\n", 0o640);
    return transport.run(argv, options);
  };
  const state = openState(hostOf({ ...transport, run }), PLANNED_ABSENCE_STATE);
  const mark = { link0: "100.64.0.3", name: "pve3", catchesUp: false };
  await state.update(CHANGE, (current) => ({ nodes: [...(current?.nodes ?? []), mark] }));
  expect((await state.read())?.nodes.map(({ name }) => name)).toEqual(["pve2", "pve3"]);
});

test("a cluster-wide file does not count as missing while /etc/pve is not mounted", async () => {
  const unmounted = hostOf({ ...fakeHost({}, {}).transport, text: async () => undefined });
  await expect(openState(unmounted, PLANNED_ABSENCE_STATE).read()).rejects.toMatchObject({
    code: "E_COMMAND_FAILED",
  });
});
