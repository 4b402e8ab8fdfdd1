# Sidekiq: single jobs, jobs in bulk, scheduled ones, and a retry.

require "sidekiq"
require "sidekiq/api"

# Debian's Sidekiq is older than its redis-rb, which says so at each job.
Redis.silence_deprecations = true
$stdout.sync = true

def say(line)
  $stdout.write("#{line}\n")
end

def expected(name)
  say "expect #{name}"
  name
end

class Echo
  include Sidekiq::Worker

  def perform(name)
    say "did #{name}"
  end
end

class FailsOnce
  include Sidekiq::Worker

  def perform
    attempt = Sidekiq.redis { |redis| redis.incr("attempts:#{jid}") }
    say "did attempt #{attempt}"
    raise RuntimeError, "planned", [] if attempt == 1
  end
end

unless Sidekiq.server?
  [1, 2].each { |attempt| expected("attempt #{attempt}") }
  FailsOnce.perform_async
  (0..).each do |number|
    break if File.exist?(ENV.fetch("UNTIL"))

    Echo.perform_async(expected("plain #{number}"))
    Echo.perform_in(1, expected("scheduled #{number}")) if number % 5 == 0
    Echo.perform_bulk((1..8).map { |part| [expected("bulk-#{part} #{number}")] })
    sleep 0.02
    sleep 0.02 until Sidekiq::Queue.new.size == 0
    say "round"
  end
  processes = Sidekiq::ProcessSet.new.size
  raise "#{processes} workers have a heartbeat" unless processes == 2
end
