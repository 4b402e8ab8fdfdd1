# Empty jobs of Sidekiq; see libraries.py.

require "sidekiq"
require "sidekiq/api"

JOBS = Integer(ENV.fetch("JOBS"))
AT_ONCE = Integer(ENV.fetch("AT_ONCE"))
PERFORMED = Thread::Queue.new

Redis.silence_deprecations = true
Sidekiq.logger.level = Logger::WARN
$stdout.sync = true

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

class Empty
  include Sidekiq::Worker

  def perform(number)
    $first ||= now
    $last = now
    PERFORMED << number
  end
end

def add
  Sidekiq.redis = { size: AT_ONCE }
  producers = Array.new(AT_ONCE) do |first|
    Thread.new { first.step(JOBS - 1, AT_ONCE) { |number| Empty.perform_async(number) } }
  end
  producers.each(&:join)
end

def fill
  { (0...JOBS / 10) => { "at" => Time.now.to_f }, (JOBS / 10...JOBS) => {} }.each do |numbers, due|
    numbers.each_slice(1000) do |slice|
      Sidekiq::Client.push_bulk("class" => Empty, "args" => slice.zip, **due)
    end
  end
end

def await_all(began)
  sleep 0.1 until PERFORMED.size >= JOBS || now - ($last || began) > 120
  numbers = Array.new(PERFORMED.size) { PERFORMED.pop }
  left = Sidekiq::Queue.new.size + Sidekiq::ScheduledSet.new.size
  if numbers.sort != (0...JOBS).to_a || left > 0
    puts "#{numbers.uniq.size} of #{JOBS} jobs in #{numbers.size} runs, and #{left} are left"
    exit! 1
  end
  puts $last - $first
  exit! 0
end

began = now
if !Sidekiq.server?
  ENV.fetch("MODE") == "add" ? add : fill
  puts now - began
elsif JOBS > 0
  Thread.new { await_all(began) }.abort_on_exception = true
end
