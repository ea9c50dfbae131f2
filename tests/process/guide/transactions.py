"""The Django site of the page about transactions, against a real Postgres: as the page has it, and with the mistakes that it names."""

import concurrent.futures
import contextlib
import urllib.error
import urllib.request

import build
import pages
import postgres
from copies import FINISH_MAX, Copy, same
from pykit import wait_for

LOCK = "accounts/alice"
SITES, DEPOSITS = 3, 60
WITHOUT_EXEMPTION = {"@transaction.non_atomic_requests\n": ""}
WITHOUT_GUARD = {"atomic(durable=True)": "atomic()"}
# While the test has the advisory lock 1, an update waits. While it has the lock 2, a commit does.
GATES = """
    CREATE FUNCTION pass_gate() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN PERFORM pg_advisory_xact_lock_shared(TG_ARGV[0]::int); RETURN NULL; END $$;
    CREATE TRIGGER at_update AFTER UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION pass_gate(1);
    CREATE CONSTRAINT TRIGGER at_commit AFTER UPDATE ON accounts INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pass_gate(2);
"""
UPDATE, COMMIT = 1, 2


class Bank:
    def __init__(self, stage, database, pool):
        self.stage, self.database, self.pool = stage, database, pool
        self.env = database.env | {"PYTHONPATH": build.python_libraries()}
        database.sql(pages.only_block(f"{pages.GUIDE}/fencing.md", "sql", "Locks and transactions") + GATES)

    def sites(self, count, edits=None):
        """Their ports."""
        return [port_of(site) for site in self.stage.start(count, env=self.env, edits=edits)]

    def deposit(self, port):
        """The future of the status and the text."""

        def post():
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            try:
                answer = direct.open(f"http://127.0.0.1:{port}/deposit/alice", b"", FINISH_MAX)
            except urllib.error.HTTPError as refusal:
                answer = refusal
            with answer:
                return answer.status, answer.read().decode()

        return self.pool.submit(post)

    def take_balance(self):
        balance = int(self.database.sql("SELECT balance FROM accounts"))
        self.database.sql("UPDATE accounts SET balance = 0")
        return balance

    @contextlib.contextmanager
    def closed(self, gate):
        session = Copy(f"gate-{gate}", self.database.psql, self.stage.directory, self.database.client_env, has_input=True)
        try:
            session.enter(f"SELECT 'closed' FROM pg_advisory_lock({gate});")
            session.line("^closed$")
            yield
        finally:
            session.kill()

    def until_blocked(self, count):
        query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        wait_for(f"{count} transactions that wait", lambda: self.database.sql(query) == str(count))


def two_deposits_with_a_slow_commit(bank, ports, until_second_waits):
    """The answers and the balance, if the second deposit begins while the first one commits."""
    with bank.closed(COMMIT):
        first = bank.deposit(ports[0])
        bank.until_blocked(1)
        second = bank.deposit(ports[1])
        until_second_waits()
    return first.result(), second.result(), bank.take_balance()


def right_order_loses_nothing(bank, ports):
    answers = [bank.deposit(ports[number % SITES]) for number in range(DEPOSITS)]
    same("the answers", {it.result() for it in answers}, {(200, f"stored {number + 1}") for number in range(DEPOSITS)})
    same("the balance", bank.take_balance(), DEPOSITS)

    def in_line():
        bank.stage.sidecar.until(LOCK, lambda now: now["queue_length"] == 1, "the second deposit in line")

    same("with a slow commit", two_deposits_with_a_slow_commit(bank, ports, in_line), ((200, "stored 1"), (200, "stored 2"), 2))


def wrong_order_loses_an_update(bank):
    """The second deposit gets the lock, reads the old balance, and waits only for the row."""
    found = two_deposits_with_a_slow_commit(bank, bank.sites(2, WITHOUT_EXEMPTION | WITHOUT_GUARD), lambda: bank.until_blocked(2))
    same("inside the transaction of ATOMIC_REQUESTS", found, ((200, "stored 1"), (200, "stored 1"), 1))


def guard_refuses_the_wrong_order(bank):
    status, _ = bank.deposit(*bank.sites(1, WITHOUT_EXEMPTION)).result()
    same("with only the durable transaction", (status, bank.take_balance()), (500, 0))


def loss_rolls_back(bank):
    """The update has run when the lock is lost. It goes on once the site knows of the loss."""
    reports = {"wait=60)": 'wait=60, on_loss=lambda _: print("lost", flush=True))'}
    (site,) = bank.stage.start(1, env=bank.env, edits=reports)
    with bank.closed(UPDATE):
        answer = bank.deposit(port_of(site))
        bank.until_blocked(1)
        bank.stage.sidecar.take_away(LOCK)
        site.line("^lost$")
    same("after a break", (answer.result(), bank.take_balance()), ((409, "lock lost: broken"), 0))


def port_of(site):
    return site.line(r"^listening on port (\d+)$")[1]


def transactions(stage):
    """The page's order loses no update, and a loss rolls back. Inside the request's transaction, an update is lost."""
    with concurrent.futures.ThreadPoolExecutor(2 * SITES) as pool, postgres.running() as database:
        bank = Bank(stage, database, pool)
        right_order_loses_nothing(bank, bank.sites(SITES))
        wrong_order_loses_an_update(bank)
        guard_refuses_the_wrong_order(bank)
        loss_rolls_back(bank)
