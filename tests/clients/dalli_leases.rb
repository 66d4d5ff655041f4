# Checks Dalli's fetch_with_lock. Arguments: the HOST:PORT of each node.

require "dalli"

Dalli.logger.level = Logger::ERROR
clients = ARGV.map { |address| Dalli::Client.new(address, protocol: :meta, socket_timeout: 5) }
# The first round finds no item, and the second one that is about to expire.
[[20, "first"], [600, "second"]].each do |ttl, value|
  winners = Queue.new
  options = { ttl: ttl, recache_threshold: value == "second" ? 30 : nil }
  threads = clients.map do |client|
    Thread.new { client.fetch_with_lock("ruby-lease", **options) { value.tap { winners << client } } }
  end
  threads.each(&:join)
  raise "#{winners.size} clients computed the #{value} value" unless winners.size == 1
  raise "the #{value} value is missing" unless clients.all? { |client| client.get("ruby-lease") == value }
end
puts Dalli::VERSION
