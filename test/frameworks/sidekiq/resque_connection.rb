# frozen_string_literal: true

# Runs the manual's connection for Resque. See ../doc.go for the protocol.
#
# Debian and conda-forge lack Resque, so this is not Resque. It uses Resque's client libraries, and sends the commands
# that Resque sends for a job. Like Resque's, its worker ends at the first error.

require 'json'
require 'redis'
require 'redis-namespace'
require 'time'

$stdout.sync = true
nodes, password, ca_file = ENV.values_at('VALKEY_NODES', 'VALKEY_PASSWORD', 'VALKEY_CA')
sentinels = nodes.split(',').map { |node| %i[host port].zip(node.split(':')).to_h.merge(reconnect_attempts: 0) }
valkey = { ssl: true, ssl_params: { ca_file: }, password:, sentinels:, connect_timeout: 0.5, read_timeout: 3 }
redis = Redis.new(**valkey, name: 'mymaster', sentinel_password: password, reconnect_attempts: [0.2] * 300)
store = Redis::Namespace.new(:resque, redis:)

def add(store, name)
  store.pipelined do |pipeline|
    pipeline.sadd('queues', ['default'])
    pipeline.rpush('queue:default', JSON.generate(class: 'Job', args: [name]))
  end
end

def run(store, payload)
  store.set("worker:#{Process.pid}", JSON.generate(queue: 'default', run_at: Time.now.utc.iso8601, payload:))
  child = fork do
    store.disconnect!
    store.ping
    puts "ran #{payload['args'].first}"
    exit!
  end
  Process.wait(child)
  store.del("worker:#{Process.pid}")
end

if ARGV.first == 'produce'
  $stdin.each_line(chomp: true) do |name|
    add(store, name)
    puts "accepted #{name}"
  end
else
  puts 'ready worker'
  loop do
    job = store.lpop('queue:default')
    job ? run(store, JSON.parse(job)) : sleep(0.1)
  end
end
