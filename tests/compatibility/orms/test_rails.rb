# Runs tests in two parallel workers. This sets up what `rails/test_help` would.
require "active_record"
require "active_record/test_databases"
require "active_support/test_case"
require "minitest/autorun"

ENV["RAILS_ENV"] = "test"
ActiveRecord::Base.configurations = { "test" => { "url" => ENV.fetch("DATABASE_URL") } }
ActiveRecord::Base.schema_format = :sql
ActiveRecord::Tasks::DatabaseTasks.db_dir = "."
ActiveRecord::Tasks::DatabaseTasks.root = "."
ActiveRecord::Tasks::DatabaseTasks.env = "test"
ActiveRecord::Base.establish_connection(:test)
ActiveSupport::TestCase.parallelize(workers: 2)
require_relative "recipe"
require_relative "test_helper"

class InboxTest < ActiveSupport::TestCase
  4.times do |number|
    test "event #{number} meets an inbox" do
      ProcessedEvent.transaction do
        assert_equal [true, false], 2.times.map { ProcessedEvent.claim("event #{number}", nil) }
        ActiveRecord::Base.connection.execute("select inbox_day from processed_events")
        raise ActiveRecord::Rollback
      end
    end
  end
end
