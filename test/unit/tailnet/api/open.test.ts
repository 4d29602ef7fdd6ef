import { expect, spyOn, test } from "bun:test";
import { openApi } from "../../../../src/tailnet/api/http.ts";
import { HOSTED_API, openControlPlane } from "../../../../src/tailnet/api/open.ts";
import { parseCredential } from "../../../../src/tailnet/keys.ts";

test.each(["hskey-api-secret", "hskey-client-id-secret"])(
  "a Headscale key is not sent to Tailscale's API when no URL is given: %s",
  async (key) => {
    const sent = spyOn(globalThis, "fetch").mockRejectedValue(new Error("no network here"));
    const opened = openControlPlane(`${HOSTED_API}/`, parseCredential(key));
    await expect(opened).rejects.toMatchObject({ code: "E_API_CREDENTIALS" });
    expect(sent).not.toHaveBeenCalled();
    sent.mockRestore();
  },
);

test.each(["", "/", "/api/v2", "/api/v2/"])("the API's address may end with %j", (end) => {
  expect(openApi(`https://api.tailscale.com${end}`, parseCredential("tskey-api-k-b")).url).toBe(HOSTED_API);
});
