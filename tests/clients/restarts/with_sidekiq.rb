# Sidekiq through Sentinel: a worker, and a thread in it that enqueues numbered jobs.

require "sidekiq"

# Debian's Sidekiq is older than its redis-rb, which says so at each job.
Redis.silence_deprecations = true
$stdout.sync = true

class Echo
  include Sidekiq::Worker

  def perform(number)
    $stdout.write("did #{number}\n")
  end
end

password = ENV["PASSWORD"]
sentinels = ENV["SENTINELS"].split.map { |port| {host: ENV["HOST"], port: port.to_i, password:} }
tls = ENV["CA"] ? {url: "rediss://mymaster", ssl_params: {ca_file: ENV["CA"]}} : {}

Sidekiq.configure_server do |config|
  config.redis = {url: "redis://mymaster", sentinels:, role: :master, password:, **tls}
  config.on(:startup) do
    producer = Thread.new do
      (1..).each do |number|
        Echo.perform_async(number)
        sleep 0.1
      rescue Redis::ConnectionError, Errno::ECONNRESET, OpenSSL::SSL::SSLError
        # It does not repeat a pipeline or a TLS handshake that a kill has cut short.
        raise unless File.exist?(ENV["KILLED"])
      end
    end
    producer.abort_on_exception = true
  end
end
