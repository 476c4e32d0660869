# Claims each argument with the ActiveRecord recipe. See ../orms.rs.
require "active_record"

ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL"))
require_relative "recipe"

ARGV.each do |event_id|
  ProcessedEvent.transaction do
    is_new = ProcessedEvent.claim(event_id, event_id == "pending" ? nil : Time.now)
    ProcessedEvent.find(event_id)
    puts is_new ? "processed" : "duplicate"
  end
rescue ActiveRecord::StatementInvalid => error
  puts error.cause.result.error_field(PG::PG_DIAG_SQLSTATE)
end
