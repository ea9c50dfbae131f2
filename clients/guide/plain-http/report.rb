require "json"
require "net/http"
require "securerandom"
require "timeout"

SIDECAR = URI(ENV.fetch("SIDELOCK_URL", "http://127.0.0.1:5625"))
MARGIN = 2 # seconds that the work has to stop
LOST = %w[claim-lost not-found jeopardy].freeze

class LockError < StandardError; end # the message is the code

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

def call(method, path, deadline, body = {})
  seconds = deadline - now
  raise Timeout::Error unless seconds.positive?

  response = Timeout.timeout(seconds) do
    Net::HTTP.start(SIDECAR.hostname, SIDECAR.port, nil, read_timeout: nil) do |http| # nil: no proxy
      http.send_request(method, path, JSON.generate(body), "content-type" => "application/json")
    end
  end
  fields = JSON.parse(response.body || "{}")
  response.is_a?(Net::HTTPSuccess) ? fields : raise(LockError, fields["code"])
rescue Timeout::Error, SystemCallError, IOError, SocketError, JSON::ParserError
  raise LockError, "sidecar-unreachable"
end

# Returns the next deadline and the time of the next renewal, or raises by the current deadline.
def renew(claim, deadline)
  sent = now
  response = call("POST", "#{claim}/renew", deadline)
  renewed = sent + response["safe_for_ms"] / 1000.0 - MARGIN
  raise LockError, "deadline-passed" unless renewed > now

  # With little safe time left, the margin can put the deadline before the renewal.
  [renewed, [sent + response["renew_in_ms"] / 1000.0, (now + renewed) / 2].min]
rescue LockError => error
  raise if LOST.include?(error.message) || now + 0.2 >= deadline

  sleep 0.2
  retry
end

def release(claim)
  call("DELETE", claim, now + 5)
rescue LockError => error
  warn "release: #{error.message}"
end

def with_lock(name, wait:)
  claim = "/v1/claims/#{SecureRandom.uuid}"
  token = call("PUT", claim, now + wait + 10, { lock: name, wait_ms: wait * 1000 })["token"]
  deadline, renew_at = renew(claim, now + 5)
  work = Thread.new { yield token }
  # Short joins: after a freeze of the process, Ruby would wait for the rest of a long one.
  until work.join(0.05)
    deadline, renew_at = renew(claim, deadline) if now >= renew_at
  end
  work.value
ensure
  work.kill.join if work&.alive?
  release(claim)
end

$stdout.sync = true
begin
  with_lock("report", wait: 60) do |token|
    puts "working with token #{token}"
    Integer(ARGV.fetch(0)).times do |step|
      File.write("report.txt", "#{token} #{step}\n", mode: "a")
      sleep 0.1
    end
  end
  puts "done"
rescue LockError => error
  puts "failed: #{error.message}"
  exit 1
end
