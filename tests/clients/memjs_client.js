// Checks memjs, which uses the binary protocol. Argument: HOST:PORT.

const { equal } = require("node:assert/strict");
const memjs = require("memjs");

async function check(client) {
  const read = async (key) => (await client.get(key)).value?.toString();
  equal(await client.set("js", "b", { expires: 60 }), true);
  equal(await client.add("js", "ignored", {}), false);
  equal(await client.append("js", "c"), true);
  // Its prepend is left out, because memjs sends the opcode of append for it.
  equal(await read("js"), "bc");
  equal(await client.replace("js", "5", {}), true);
  equal((await client.increment("js", 2, {})).value, 7);
  equal((await client.decrement("js", 9, {})).value, 0);
  equal(await client.touch("js", 60), true);
  equal(await client.delete("js"), true);
  equal(await read("js"), undefined);
  client.close();
}

// A request that is never answered must not end as a success.
process.exitCode = 1;
check(memjs.Client.create(process.argv[2])).then(() => {
  console.log(require("memjs/package.json").version);
  process.exitCode = 0;
});
