# Checks Dalli, the client of Rails. Argument: HOST:PORT.

require "dalli"

def equal(found, expected)
  raise "found #{found.inspect}, not #{expected.inspect}" unless found == expected
end

client = Dalli::Client.new(ARGV.fetch(0))
client.set("ruby", { list: [1] }, 60)
equal client.add("ruby", "ignored"), false
equal client.fetch("ruby-default") { "made" }, "made"
equal client.get_multi("ruby", "ruby-default", "ruby-missing"), { "ruby" => { list: [1] }, "ruby-default" => "made" }
client.cas("ruby") { |value| value[:list] + [2] }
equal client.get("ruby"), [1, 2]
equal [client.incr("ruby-count", 2, 60, 5), client.incr("ruby-count", 2), client.decr("ruby-count", 9)], [5, 7, 0]
equal [client.touch("ruby", 60), client.delete("ruby"), client.get("ruby")], [true, true, nil]
puts Dalli::VERSION
