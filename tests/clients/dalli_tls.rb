# Checks Dalli over TLS with a password. Arguments: HOST:PORT, the certificate to trust, user and password.

require "dalli"
require "openssl"

address, certificate, user, password = ARGV
Dalli.logger.level = Logger::FATAL
tls = OpenSSL::SSL::SSLContext.new
tls.set_params(ca_file: certificate)
connect = ->(secret) { Dalli::Client.new(address, username: user, password: secret, ssl_context: tls) }

client, value = connect.call(password), Random.bytes(500_000)
client.set("ruby-tls", value)
refused = begin
  !connect.call("wrong").delete("ruby-tls")
rescue Dalli::DalliError
  true
end
raise "a wrong password was accepted" unless refused
raise "the value differs" unless client.get("ruby-tls") == value
# get_multi is left out, because in Dalli 3.0.6 it raises NoMethodError on a TLS socket.
puts Dalli::VERSION
