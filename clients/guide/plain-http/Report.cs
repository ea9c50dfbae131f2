#:property PublishAot=false
using System.Diagnostics;
using System.Net.Http.Json;
using System.Text.Json;
using System.Text.Json.Nodes;

try
{
    await Sidelock.WithLock("report", TimeSpan.FromSeconds(60), async (token, lost) =>
    {
        Console.WriteLine($"working with token {token}");
        for (var step = 0; step < int.Parse(args[0]); step++)
        {
            await File.AppendAllTextAsync("report.txt", $"{token} {step}\n", lost);
            await Task.Delay(100, lost);
        }
    });
    Console.WriteLine("done");
    return 0;
}
catch (LockException error)
{
    Console.WriteLine($"failed: {error.Code}");
    return 1;
}

class LockException(string code) : Exception(code)
{
    public string Code => Message;
}

static class Sidelock
{
    const double Margin = 2; // seconds that the work has to stop
    static readonly Stopwatch Clock = Stopwatch.StartNew();
    static readonly HttpClient Http = new(new SocketsHttpHandler { UseProxy = false })
    {
        BaseAddress = new Uri(Environment.GetEnvironmentVariable("SIDELOCK_URL") ?? "http://127.0.0.1:5625"),
        Timeout = Timeout.InfiniteTimeSpan,
    };

    static double Now => Clock.Elapsed.TotalSeconds;

    static TimeSpan Until(double deadline) => TimeSpan.FromSeconds(Math.Max(0, deadline - Now));

    public static async Task WithLock(string name, TimeSpan wait, Func<long, CancellationToken, Task> action)
    {
        var claim = $"/v1/claims/{Guid.NewGuid()}";
        using var lost = new CancellationTokenSource();
        var work = Task.CompletedTask;
        try
        {
            var body = new JsonObject { ["lock"] = name, ["wait_ms"] = (long)wait.TotalMilliseconds };
            var granted = await Call(HttpMethod.Put, claim, Now + wait.TotalSeconds + 10, body);
            var (deadline, renewAt) = await Renew(claim, Now + 5);
            work = Task.Run(() => action((long)granted["token"]!, lost.Token));
            while (await Task.WhenAny(work, Task.Delay(Until(renewAt))) != work)
                (deadline, renewAt) = await Renew(claim, deadline);
            await work;
        }
        finally
        {
            lost.Cancel();
            await work.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            try { await Call(HttpMethod.Delete, claim, Now + 5); }
            catch (LockException error) { Console.Error.WriteLine($"release: {error.Code}"); }
        }
    }

    // Returns the next deadline and the time of the next renewal, or throws by the current deadline.
    static async Task<(double, double)> Renew(string claim, double deadline)
    {
        while (true)
        {
            try
            {
                var sent = Now;
                var response = await Call(HttpMethod.Post, $"{claim}/renew", deadline);
                var renewed = sent + (long)response["safe_for_ms"]! / 1000.0 - Margin;
                // With little safe time left, the margin can put the deadline before the renewal.
                var renewAt = Math.Min(sent + (long)response["renew_in_ms"]! / 1000.0, (Now + renewed) / 2);
                return renewed > Now ? (renewed, renewAt) : throw new LockException("deadline-passed");
            }
            catch (LockException error) when (error.Code is not ("claim-lost" or "not-found" or "jeopardy") && Now + 0.2 < deadline)
            {
                await Task.Delay(200);
            }
        }
    }

    static async Task<JsonNode> Call(HttpMethod method, string path, double deadline, JsonObject? body = null)
    {
        using var timeout = new CancellationTokenSource(Until(deadline));
        using var request = new HttpRequestMessage(method, path) { Content = body is null ? null : JsonContent.Create(body) };
        try
        {
            using var response = await Http.SendAsync(request, timeout.Token);
            var text = await response.Content.ReadAsStringAsync(timeout.Token);
            var fields = JsonNode.Parse(text == "" ? "{}" : text)!;
            return response.IsSuccessStatusCode ? fields : throw new LockException($"{fields["code"]}");
        }
        catch (Exception error) when (error is HttpRequestException or OperationCanceledException or JsonException)
        {
            throw new LockException("sidecar-unreachable");
        }
    }
}
