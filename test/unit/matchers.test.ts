import { expect, test } from "bun:test";

test("toMatchObject leaves the object that it examines unchanged", () => {
  const value = { list: [{ fix: "bring it home" }], count: 1 };
  expect(value).toMatchObject({
    list: [{ fix: expect.stringContaining("home") }],
    count: expect.any(Number),
  });
  expect(JSON.stringify(value)).toBe('{"list":[{"fix":"bring it home"}],"count":1}');
});

test.each([
  [{ a: { b: 1 } }, { a: { b: 2 } }],
  [{ a: 1 }, { b: undefined }],
  [{ a: [1, 2] }, { a: [1] }],
  [{ a: [1, 2] }, { a: { length: 1 } }],
  [{ a: "text" }, { a: expect.any(Number) }],
  [{ a: new Map([[1, 2]]) }, { a: new Map([[1, 3]]) }],
  [{ a: new Set([1]) }, { a: new Set([2]) }],
  [{ a: new Date(1) }, { a: new Date(2) }],
  [new Error("one"), { message: "other" }],
  [undefined, {}],
])("toMatchObject tells pair %# apart", (value, pattern) => {
  expect(() => expect(value).toMatchObject(pattern)).toThrow();
});

test("toMatchObject works on a rejection, and when it is negated", async () => {
  await expect(Promise.reject(new Error("one"))).rejects.toMatchObject({ message: "one" });
  expect(() => expect({ a: 1 }).not.toMatchObject({ a: 1 })).toThrow();
  expect({ a: 1 }).not.toMatchObject({ a: 2 });
});
