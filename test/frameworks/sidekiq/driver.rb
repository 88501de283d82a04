# frozen_string_literal: true

# The Sidekiq driver. See ../doc.go for its protocol. The worker is `sidekiq --require` with this file.

require 'sidekiq'
require 'sidekiq/api'

VERSION6 = Sidekiq::VERSION.start_with?('6.')
if VERSION6
  require 'sidekiq-cron'
  Redis.silence_deprecations = true
end

$stdout.sync = true
Sidekiq.logger.level = Logger::WARN
nodes = ENV.fetch('VALKEY_NODES', '').split(',')
password, sentinel_password = ENV.values_at('VALKEY_PASSWORD', 'SENTINEL_PASSWORD')
sentinels = nodes.map { |node| %i[host port].zip(node.split(':')).to_h }
valkey = { name: 'mymaster', sentinels:, password:, sentinel_username: 'sentinel', sentinel_password:, timeout: 1 }
if nodes.empty?
  valkey = { url: ENV.fetch('VALKEY_URL') }
elsif ENV.key?('VALKEY_CA')
  nodes, password, ca_file = ENV.values_at('VALKEY_NODES', 'VALKEY_PASSWORD', 'VALKEY_CA')
  sentinels = nodes.split(',').map { |node| %i[host port].zip(node.split(':')).to_h.merge(reconnect_attempts: 0) }
  valkey = { ssl: true, ssl_params: { ca_file: }, password:, sentinels:, connect_timeout: 0.5, read_timeout: 3 }
  if VERSION6
    sentinels.each { |sentinel| sentinel.merge!(password:) }
    valkey.merge!(url: 'redis://mymaster', role: :master)
  else
    valkey.merge!(name: 'mymaster', sentinel_password: password, reconnect_attempts: 2)
  end
elsif VERSION6
  sentinels.each { |sentinel| sentinel.merge!(username: 'sentinel', password: sentinel_password) }
  valkey = { url: 'redis://mymaster', sentinels:, role: :master, password:, timeout: 2 }
end
Sidekiq.configure_client { |config| config.redis = valkey }
Sidekiq.configure_server { |config| config.redis = valkey }

# Reports its name. The job "retried" fails on its first attempt.
class Job
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(name)
    if name == 'retried' && Sidekiq.redis { |client| client.incr('attempts') } == 1
      $stdout.write("failed retried\n")
      raise 'first attempt'
    end
    sleep 1 if name.start_with?('slow')
    $stdout.write("ran #{name}\n")
    schedule(name) if name == 'periodic' && !VERSION6
  end
end

# Without sidekiq-cron, a periodic job schedules its next run.
def schedule(name)
  return Job.perform_in(1, name) unless VERSION6

  Sidekiq::Cron::Job.create(name:, cron: '* * * * * *', class: 'Job', args: [name])
end

def add(name)
  case name
  when 'delayed' then Job.perform_in(1, name)
  when 'low', 'high' then Job.set(queue: name).perform_async(name)
  when 'periodic' then schedule(name)
  else Job.perform_async(name)
  end
rescue StandardError => e
  warn e.message
  sleep 0.1
  retry
end

if Sidekiq.server?
  Sidekiq.configure_server do |config|
    (VERSION6 ? config.options : config).merge!(poll_interval_average: 0.5, cron_poll_interval: 0.5)
    config.on(:startup) { puts 'ready worker' }
  end
else
  $stdin.each_line(chomp: true) do |name|
    add(name)
    Sidekiq.redis(&:close) if name == 'disconnected' # it keeps the master's address, as after a timeout
    puts "accepted #{name}"
  end
end
