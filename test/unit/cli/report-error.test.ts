import { describe, expect, test } from "bun:test";
import { errorEnvelope, errorLines } from "../../../src/cli/report-error.ts";
import { combined, type ErrorCode, obstacleOf, throwAll, UserError } from "../../../src/errors.ts";

const problem = (code: ErrorCode, name: string) =>
  new UserError(code, `${name} is wrong`, { likely: `cause of ${name}`, fix: `fix ${name}` });
const [ceph, risk, name] = [problem("E_CEPH", "a"), problem("E_RISK", "b"), problem("E_NAME_TAKEN", "c")];

describe("several problems in one report", () => {
  test("shows each with its cause, fix and code, and ends with the code of the first", () => {
    expect(errorLines(combined(risk, ceph), { changes: 0 })).toEqual([
      "",
      "Found 2 problems:",
      "",
      "  !!  b is wrong (E_RISK)",
      "      Likely: cause of b",
      "      Fix: fix b",
      "",
      "  !!  a is wrong (E_CEPH)",
      "      Likely: cause of a",
      "      Fix: fix a",
      "",
      "Nothing was changed on this host.  (error E_RISK, exit 3)",
    ]);
  });

  test("flattens nested reports, and lists a problem once", () => {
    const { error } = JSON.parse(
      errorEnvelope(combined(combined(ceph, risk), undefined, combined(name, risk))),
    );
    expect(error).toMatchObject({ code: "E_CEPH", what: "a is wrong", fix: "fix a", exitCode: 4 });
    expect(error.problems).toMatchObject([
      { code: "E_CEPH" },
      { code: "E_RISK", what: "b is wrong", likely: "cause of b", fix: "fix b", exitCode: 3 },
      { code: "E_NAME_TAKEN" },
    ]);
  });

  test("collects refusals, but not bugs or Ctrl-C", async () => {
    const fails = (error: Error) => obstacleOf(() => Promise.reject(error));
    const found = [await obstacleOf(() => undefined), await fails(ceph)];
    expect(() => throwAll(found)).toThrow(ceph);
    expect(() => throwAll([undefined])).not.toThrow();
    await expect(fails(new TypeError("bug"))).rejects.toThrow("bug");
    await expect(fails(problem("E_INTERRUPTED", "d"))).rejects.toThrow("d is wrong");
  });
});
