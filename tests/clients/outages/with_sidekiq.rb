# Sidekiq 6 and 7 for benches/run outages.

require "sidekiq"

$stdout.sync = true

class Sleep
  include Sidekiq::Worker

  def perform(job)
    sleep 0.05
    $stdout.write("did #{job}\n")
  end
end

sentinels = ENV.fetch("SENTINELS").split.map do |address|
  host, port = address.split(":")
  {host:, port: Integer(port)}
end
redis = {url: "redis://mymaster/#{ENV.fetch("DATABASE")}", sentinels:, role: :master}
# Debian's Sidekiq 6 is older than its redis-rb, which says so at each job.
Redis.silence_deprecations = true if Sidekiq::VERSION < "7"
Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }
puts "Sidekiq #{Sidekiq::VERSION}"

unless Sidekiq.server?
  $stdin.each_line do |line|
    kind, *jobs = line.split
    case kind
    when "plain" then Sleep.perform_async(*jobs)
    when "bulk" then Sleep.perform_bulk(jobs.zip)
    when "scheduled" then Sleep.perform_in(2, *jobs)
    end
    puts "acknowledged"
  rescue => error
    puts error.inspect, "failed"
  end
end
