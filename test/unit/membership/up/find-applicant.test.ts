import { describe, expect, test } from "bun:test";
import { noJournal } from "../../../../src/host/log.ts";
import { type AdmitOptions, type Applicant, findApplicant } from "../../../../src/membership/up/admit.ts";
import { clusterOf, ROOT_KEY } from "../../links/discovery/facts.ts";
import { silentProgress } from "./options.ts";

const OPTIONS: AdmitOptions = {
  tag: "tag:tailmox",
  peer: undefined,
  fingerprint: undefined,
  waitMs: 0,
  yes: false,
  dryRun: false,
  version: "0.1.0",
};

const applicant = (name: string, address: string, key = name): Applicant => ({
  ...{ name, dnsName: `${name}.example.ts.net`, address, node: name, pve: "9.1.2", guests: 0, key: ROOT_KEY },
  fingerprint: `SHA256:${key}`,
});
/** Asks first, and again and again, each time with a new key. */
let pushed = 0;
const pushy = () => applicant("pushy", "100.64.0.66", `key-${pushed++}`);
const meant = applicant("pve3", "100.64.0.3");

/** Who is let in, or the error; and who was asked about. */
async function found(options: Partial<AdmitOptions>, yesTo: string | undefined) {
  const asked: string[] = [];
  const ask = {
    goOn: async (question: string) => {
      asked.push(question);
      return yesTo !== undefined && question.includes(yesTo);
    },
    typedYes: async () => false,
    choose: async () => undefined,
    password: async () => undefined,
  };
  const look = async () => ({ applicants: [pushy(), meant], silent: ["pve9"] });
  const ui = { progress: silentProgress, journal: noJournal, ask: yesTo === undefined ? undefined : ask };
  const result = await findApplicant(look, clusterOf(2), { ...OPTIONS, ...options }, ui).then(
    ({ name }) => name,
    (error: unknown) => error,
  );
  return { result, asked };
}

describe("the host that admit authorizes", () => {
  test("is the next one after a refusal, and the refused address is not shown again with any key", async () => {
    const questions = ["Authorize pushy to join?", "Authorize pve3 to join?"];
    expect(await found({}, "pve3")).toEqual({ result: "pve3", asked: questions });
    const nobody = await found({}, "nobody");
    expect(nobody.asked).toEqual(questions);
    expect(nobody.result).toMatchObject({ code: "E_ADMIT_NOBODY" });
  });

  test("is the one named by address or key, without a question if --yes is given", async () => {
    expect(await found({ yes: true, peer: "100.64.0.3" }, undefined)).toEqual({ result: "pve3", asked: [] });
    const byKey = { yes: true, fingerprint: meant.fingerprint };
    expect(await found(byKey, undefined)).toEqual({ result: "pve3", asked: [] });
  });

  test("can be named by its full tailnet name, in any letter case", async () => {
    const options = { yes: true, peer: "PVE3.example.ts.net", fingerprint: meant.fingerprint };
    expect((await found(options, undefined)).result).toBe("pve3");
  });

  test("is not a host with another key than the one that was named, and the error says so", async () => {
    const { result } = await found({ yes: true, peer: "pve3", fingerprint: "SHA256:other" }, undefined);
    expect(result).toMatchObject({
      code: "E_ADMIT_NOBODY",
      likely: expect.stringContaining(
        "pve3 (100.64.0.3, SHA256:pve3) is asking to join, but does not match --peer or --fingerprint",
      ),
    });
  });

  test("is none without a terminal and without --yes", async () => {
    const { result } = await found({ peer: "pve3" }, undefined);
    expect(result).toMatchObject({
      code: "E_NOT_AGREED",
      fix: expect.stringContaining("--peer 100.64.0.3"),
    });
  });
});
