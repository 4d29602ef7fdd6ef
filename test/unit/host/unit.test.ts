import { describe, expect, test } from "bun:test";
import { runTransient, transientArgv } from "../../../src/host/transient.ts";
import { hasFiles, installUnit, removeUnit, unitFile } from "../../../src/host/unit.ts";
import { fakeHost } from "../fake-host.ts";

const SERVICE = unitFile("a.service", "[Install]\nWantedBy=multi-user.target\n");
const TIMER = unitFile("a.timer", "[Install]\nWantedBy=timers.target\n");
const SCRIPT = { path: "/var/lib/tailmox/a.sh", text: "true\n" };
const REFUSED = { exitCode: 1, stderr: "refused" };

describe("installUnit", () => {
  test("starts a unit only after its files and its links are on disk", async () => {
    const { transport, changes } = fakeHost({}, {});
    const files = [SCRIPT, SERVICE, TIMER];
    await installUnit(transport, {
      files,
      enable: [SERVICE, TIMER],
      start: [TIMER.name],
      restart: [SERVICE.name],
    });
    expect(changes).toEqual([
      ...files.map(({ path }) => `write ${path}`),
      "run systemctl enable --quiet a.service a.timer",
      "run sync /etc/systemd/system /etc/systemd/system/multi-user.target.wants /etc/systemd/system/timers.target.wants",
      "run systemctl start a.timer",
      "run systemctl restart a.service",
    ]);
    expect(await hasFiles(transport, files)).toBe(true);
    expect(await hasFiles(transport, [SERVICE, { ...SCRIPT, text: "false\n" }])).toBe(false);
  });

  test("reloads systemd when nothing is enabled, and flushes file systems on request", async () => {
    const { transport, changes } = fakeHost({}, {});
    await installUnit(transport, { files: [SERVICE], flush: [SCRIPT.path] });
    expect(changes.slice(1)).toEqual([
      "run systemctl daemon-reload",
      `run sync --file-system ${SCRIPT.path} /etc/systemd/system`,
    ]);
  });

  test.each(["systemctl enable", "sync"])("starts nothing if %s fails", async (command) => {
    const { transport, changes } = fakeHost({}, { [command]: REFUSED });
    const installing = installUnit(transport, { files: [SERVICE], enable: [SERVICE], start: [SERVICE.name] });
    await expect(installing).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
    expect(changes.join("\n")).not.toContain("start");
  });
});

describe("removeUnit", () => {
  test("stops the units before it cleans up and deletes files, even if systemctl fails", async () => {
    const { transport, changes } = fakeHost({}, {}, () => REFUSED);
    await removeUnit(transport, {
      stop: ["b.service"],
      disable: [SERVICE.name, TIMER.name],
      cleanUp: () => transport.run(["sh", SCRIPT.path]),
      files: [SERVICE.path, SCRIPT.path],
    });
    expect(changes).toEqual([
      "run systemctl stop b.service",
      "run systemctl disable --quiet --now a.service",
      "run systemctl disable --quiet --now a.timer",
      `run sh ${SCRIPT.path}`,
      `remove ${SERVICE.path}`,
      `remove ${SCRIPT.path}`,
      "run systemctl daemon-reload",
    ]);
  });

  test("does not stop a service that removes itself", async () => {
    const { transport, changes } = fakeHost({}, {});
    await removeUnit(transport, { disable: [SERVICE.name], keepRunning: true, files: [SERVICE.path] });
    expect(changes[0]).toBe("run systemctl disable --quiet --no-reload a.service");
  });
});

describe("a transient unit", () => {
  test("with a delay gets an accurate timer", () => {
    expect(transientArgv(["true"], { unit: "a", afterS: 0, properties: ["Nice=1"] }).join(" ")).toBe(
      "systemd-run --quiet --collect --unit=a --on-active=0 --timer-property=AccuracySec=1s --property=Nice=1 -- true",
    );
  });

  test("stays loaded after a failure only on request", () => {
    expect(transientArgv(["true"], { mode: "no-block", type: "oneshot", keepFailed: true }).join(" ")).toBe(
      "systemd-run --quiet --no-block --service-type=oneshot -- true",
    );
  });

  test("that cannot start throws the caller's error, or returns the result if there is none", async () => {
    const { transport } = fakeHost({}, { "systemd-run": REFUSED });
    expect(await runTransient(transport, ["true"], {})).toMatchObject(REFUSED);
    const failure = (_: string, likely: string) => new Error(likely);
    await expect(runTransient(transport, ["true"], { failure })).rejects.toThrow("refused");
  });
});
