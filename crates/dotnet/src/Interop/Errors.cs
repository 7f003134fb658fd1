using System.Text;

namespace PeerChannel.Interop;

/// <summary>Converts the library's errors.</summary>
internal static class Errors
{
    public static Exception FromJson(JsonObject error)
    {
        string message = error.Text("message");
        string code = error.OptionalText("code") ?? "other";
        return error.Text("class") switch
        {
            "TypeError" => new ArgumentException(message),
            "TimeoutError" => new TimeoutException(message),
            "ClosedError" => new MeshClosedException(message),
            "JoinError" => new JoinException(message.Replace("`allowWeakPassword: ", "`AllowWeakPassword = ").Replace("`open: ", "`Open = "), code),
            "PublishError" => new PublishException(message, code),
            "RequestError" => new RequestException(message, code, error.Flag("mayHaveArrived")),
            "MemberError" => new MemberException(message, code),
            "DirectError" => new DirectException(message, code),
            "FileError" => new FileException(message, code),
            "GroupError" => new GroupException(message, code),
            "LeaveError" => new LeaveException(message, error.Integer("uncommitted"), error.Flag("isStored")),
            _ => new MeshException(message, code),
        };
    }

    /// <summary>Returns the message of a handler's exception, as text that can be encoded.</summary>
    public static string Reason(Exception error) => Encoding.UTF8.GetString(Encoding.UTF8.GetBytes(error.Message));
}
