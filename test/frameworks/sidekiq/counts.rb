# frozen_string_literal: true

# Fills queues and prints Sidekiq's own counts for ../jobqueues_test.go, after it has checked Sidekiq's web pages.
# It starts `sidekiq --require` with this file as the worker.

require 'sidekiq'
require 'sidekiq/api'

$stdout.sync = true
Sidekiq.logger.level = Logger::ERROR
Redis.silence_deprecations = true if Sidekiq::VERSION.start_with?('6.')
Sidekiq.configure_client { |config| config.redis = { url: ENV.fetch('VALKEY_URL') } }
Sidekiq.configure_server { |config| config.redis = { url: ENV.fetch('VALKEY_URL') } }

# Fails or runs for ever.
class Job
  include Sidekiq::Worker
  sidekiq_retry_in { 3600 }

  def perform(outcome) = outcome == 'fail' ? raise('no') : sleep
end

def fill
  3.times { Job.set(queue: 'busy', retry: 0).perform_async('fail') }
  Job.set(queue: 'busy').perform_async('fail')
  4.times { Job.set(queue: 'busy').perform_async('run') }
  Sidekiq::Client.push_bulk('class' => Job, 'args' => [['run']] * 800)
  150.times { Job.perform_in(3600, 'run') }
  Job.set(queue: 'later').perform_in(3600, 'run')
end

def work
  spawn(RbConfig.ruby, '-S', 'sidekiq', '--require', File.expand_path(__FILE__), '--concurrency', '2', '-q', 'busy')
  sleep 0.2 until Sidekiq::Workers.new.size == 2 && Sidekiq::Queue.new('busy').size == 2 &&
                  Sidekiq::Workers.new.count == 2 && Sidekiq::DeadSet.new.size == 3
end

def browse
  require 'rack'
  require 'rack/mock'
  require 'sidekiq/web'
  { '/' => 'Dashboard', '/queues' => '800', '/queues/busy' => 'Job', '/busy' => 'Job', '/retries' => 'RuntimeError',
    '/scheduled' => 'Job', '/morgue' => 'RuntimeError', '/stats' => '"enqueued":802' }.each do |path, text|
    response = Rack::MockRequest.new(Sidekiq::Web).get(path, 'rack.session' => {})
    raise "#{path}: #{response.status} #{response.body}" unless response.ok? && response.body.include?(text)
  end
end

def among(name, *sets) = sets.sum { |set| set.new.count { |job| job.queue == name } }

def counts(name)
  queue = Sidekiq::Queue.new(name)
  running = Sidekiq::Workers.new.count { |_, _, work| (work.respond_to?(:queue) ? work.queue : work['queue']) == name }
  { name: "queue:#{name}", waiting: queue.size, running:, since: (Time.now.to_f - queue.latency if queue.any?),
    delayed: among(name, Sidekiq::ScheduledSet, Sidekiq::RetrySet), failed: among(name, Sidekiq::DeadSet) }
end

unless Sidekiq.server?
  fill
  work
  browse
  %w[busy default later].each { |name| puts "queue #{JSON.generate(counts(name))}" }
  puts 'counted all'
  sleep
end
