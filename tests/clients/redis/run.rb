# Plays Rails' cache store as run.py plays the clients for Python.

require 'logger'
require 'active_support'
require 'active_support/cache'
require 'active_support/core_ext/numeric/time'

_, mode, host, port = ARGV
$stdout.sync = true
options = { url: "#{ENV['CA'] ? 'rediss' : 'redis'}://#{ENV['LOGIN']&.+('@')}#{host}:#{port}" }
options[:ssl_params] = { ca_file: ENV['CA'] } if ENV['CA']
options.update(read_timeout: 5, write_timeout: 5, reconnect_attempts: 0) if ENV['SETTINGS'] != 'default'
# By default, the cache hides errors.
options[:error_handler] = ->(exception:, **) { abort exception.message } if %w[session rounds].include?(mode)

def session(c)
  scope = binding
  File.readlines("#{ENV.fetch('SESSIONS', __dir__)}/rails.txt", chomp: true).each do |line|
    puts line
    puts "    #{scope.eval("[#{line}]").inspect}" unless line.start_with?('#')
  rescue StandardError => e
    puts "    error: #{e.class}: #{e.message}"
  end
end

def rounds(c)
  until File.exist?(ENV['UNTIL'])
    number = c.increment('rails:counter', 1, expires_in: 1.hour)
    pages = { "rails:#{Process.pid}:a" => [number], "rails:#{Process.pid}:b" => { number: number } }
    c.write_multi(pages)
    abort "round #{number} reads other pages" if c.read_multi(*pages.keys) != pages
    added = Array.new(2) { c.write("rails:#{number}", 'v', unless_exist: true, expires_in: 1.hour) }
    abort "round #{number} adds #{added}" if added != [true, false]
    puts number
  end
end

def cut(c) = c.increment(ENV['KEY'])

def failure(c)
  puts c.read('k').nil? ? 'misses' : 'finds it'
rescue Redis::BaseError
  puts 'fails'
end

send(mode, ActiveSupport::Cache.lookup_store(:redis_cache_store, **options))
