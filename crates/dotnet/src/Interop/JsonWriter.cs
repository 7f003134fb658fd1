using System.Collections;
using System.Globalization;
using System.Text;

namespace PeerChannel.Interop;

/// <summary>A JSON object. Members that are null are not written, so the library's defaults apply.</summary>
internal sealed class JsonObject : Dictionary<string, object?>
{
    public string? OptionalText(string name) => TryGetValue(name, out object? value) ? (string?)value : null;

    public string Text(string name) => (string)this[name]!;

    public long Integer(string name) => (long)this[name]!;

    public bool Flag(string name) => (bool)this[name]!;

    public byte[] Bytes(string name) => [.. ((List<object?>)this[name]!).Select(item => (byte)(long)item!)];

    public IEnumerable<T> Items<T>(string name) => ((List<object?>)this[name]!).Cast<T>();

    /// <summary>Returns a copy in which one member is replaced.</summary>
    public JsonObject With(string name, object? value)
    {
        var copy = new JsonObject();
        foreach (KeyValuePair<string, object?> member in this)
        {
            copy[member.Key] = member.Value;
        }
        copy[name] = value;
        return copy;
    }
}

/// <summary>Writes commands. .NET Framework has no suitable JSON library, and the package has no dependencies.</summary>
internal static class JsonWriter
{
    /// <summary>An encoding that throws for half of a surrogate pair, instead of replacing it.</summary>
    public static readonly UTF8Encoding Utf8 = new(encoderShouldEmitUTF8Identifier: false, throwOnInvalidBytes: true);

    /// <summary>Returns a command with its NUL.</summary>
    public static byte[] Command(string name, object? argument)
    {
        var text = new StringBuilder();
        Write(text, argument is null ? name : new JsonObject { [name] = argument });
        return Utf8.GetBytes(text.Append('\0').ToString());
    }

    private static void Write(StringBuilder text, object? value)
    {
        switch (value)
        {
            case null:
                text.Append("null");
                break;
            case bool flag:
                text.Append(flag ? "true" : "false");
                break;
            case string content:
                WriteString(text, content);
                break;
            case TimeSpan duration:
                Write(text, duration == Timeout.InfiniteTimeSpan ? null : duration.TotalMilliseconds);
                break;
            case JsonObject members:
                WriteObject(text, members);
                break;
            case IEnumerable items:
                WriteArray(text, items);
                break;
            default:
                text.Append(Convert.ToString(value, CultureInfo.InvariantCulture));
                break;
        }
    }

    private static void WriteObject(StringBuilder text, JsonObject members)
    {
        string separator = "";
        text.Append('{');
        foreach (KeyValuePair<string, object?> member in members.Where(member => member.Value is not null))
        {
            WriteString(text.Append(separator), member.Key);
            Write(text.Append(':'), member.Value);
            separator = ",";
        }
        text.Append('}');
    }

    private static void WriteArray(StringBuilder text, IEnumerable items)
    {
        string separator = "";
        text.Append('[');
        foreach (object? item in items)
        {
            Write(text.Append(separator), item);
            separator = ",";
        }
        text.Append(']');
    }

    private static void WriteString(StringBuilder text, string content)
    {
        text.Append('"');
        foreach (char character in content)
        {
            if (character is < ' ' or '"' or '\\')
            {
                text.Append("\\u").Append(((int)character).ToString("x4", CultureInfo.InvariantCulture));
            }
            else
            {
                text.Append(character);
            }
        }
        text.Append('"');
    }
}
