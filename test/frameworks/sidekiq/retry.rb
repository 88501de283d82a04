# frozen_string_literal: true

# Compares `tercet job retry` with Sidekiq's own retry, for ../jobs_test.go.
# The arguments are the binary and a node's URL. It starts `sidekiq --require` with this file as the worker.

require 'json'
require 'open3'
require 'sidekiq'
require 'sidekiq/api'

URL = ENV.fetch('VALKEY_URL')
Sidekiq.logger.level = Logger::FATAL
Redis.silence_deprecations = true if Sidekiq::VERSION.start_with?('6.')
Sidekiq.configure_client { |config| config.redis = { url: URL } }
Sidekiq.configure_server { |config| config.redis = { url: URL } }

# Fails until the key `fixed` exists.
class Job
  include Sidekiq::Worker
  sidekiq_options retry: 0, backtrace: true

  def perform(*) = Sidekiq.redis { |redis| redis.get('fixed') ? redis.incr('done') : raise('no') }
end

def tercet(*words) = Open3.capture2e(ARGV[0], 'job', *words, '--server', ARGV[1], '--db', URL[/\d+\z/])

def check(got, want) = got == want || raise("got #{got.inspect}, want #{want.inspect}")

def keys(redis)
  jobs = redis.lrange('queue:idle', 0, -1).map { |text| JSON.parse(text) }
  time = jobs.first.delete('enqueued_at')
  recent = ((time / 1000) - Time.now.to_f).abs < 600
  [jobs, time.class, recent, redis.smembers('queues').sort, redis.zrange('dead', 0, -1)]
end

# Returns the keys after a retry, and undoes it.
def effect(entry)
  yield
  Sidekiq.redis do |redis|
    keys(redis).tap do
      redis.lpop('queue:idle')
      redis.srem('queues', ['idle'])
      redis.zadd('dead', entry.score, entry.value)
    end
  end
end

def compare(idle)
  Sidekiq.redis { |redis| redis.lpush('queue:idle', '{"jid":"earlier"}') }
  entry = Sidekiq::DeadSet.new.find_job(idle)
  check(effect(entry) { check(tercet('retry', 'dead', idle).first, "1 retried\n") }, effect(entry) { entry.retry })
end

def run_again(live)
  check(tercet('show', 'queue:default', live).first.match?(/^stack .*retry\.rb/), true)
  check(tercet('retry', 'queue:default', '--all', '--confirm', 'queue:default').first, "1 retried\n")
end

def refuse(live)
  said, status = tercet('retry', 'queue:default', live)
  check([status.exitstatus, said.include?('Sidekiq 6 or older'), Sidekiq::DeadSet.new.size], [4, true, 2])
  eval(said.lines.last) # rubocop:disable Security/Eval
end

unless Sidekiq.server?
  # The first job's retries go to a queue that has no worker.
  idle = Job.set(retry_queue: 'idle').perform_async(2**70, 0.1, "é<\u2028\"\\/\e", { 'a' => [], 'b' => {}, 'c' => nil })
  live = Job.perform_async
  worker = spawn(RbConfig.ruby, '-S', 'sidekiq', '--require', File.expand_path(__FILE__))
  at_exit { Process.kill('KILL', worker) }
  sleep 0.1 until Sidekiq::DeadSet.new.size == 2 && Sidekiq::ProcessSet.new.any?
  Sidekiq.redis { |redis| redis.set('fixed', '1') }
  if Sidekiq::VERSION.start_with?('6.')
    refuse(live)
  else
    compare(idle)
    run_again(live)
  end
  sleep 0.1 until Sidekiq.redis { |redis| redis.get('done') }
  puts "compared #{Sidekiq::VERSION}"
end
