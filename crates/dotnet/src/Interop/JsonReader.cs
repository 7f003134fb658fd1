using System.Globalization;
using System.Text;
using System.Text.RegularExpressions;

namespace PeerChannel.Interop;

/// <summary>
/// Reads replies. The library writes them, so they are valid, shallow and without white space.
/// Each method that reads a value also reads the comma or colon after it.
/// </summary>
internal sealed class JsonReader(byte[] json)
{
    private int position;

    /// <summary>Reads the start of an array or an object.</summary>
    public void Enter() => position++;

    /// <summary>Reads the end of an array or an object, if it is next.</summary>
    public bool TryLeave()
    {
        if (json[position] is not ((byte)']' or (byte)'}'))
        {
            return false;
        }
        EndValue(position + 1);
        return true;
    }

    public bool TryReadNull()
    {
        if (json[position] != 'n')
        {
            return false;
        }
        EndValue(position + "null".Length);
        return true;
    }

    public bool TryReadEmptyArray()
    {
        if (json[position + 1] != ']')
        {
            return false;
        }
        EndValue(position + "[]".Length);
        return true;
    }

    public bool ReadBoolean()
    {
        bool value = json[position] == 't';
        EndValue(position + (value ? "true" : "false").Length);
        return value;
    }

    /// <summary>Reads an integer that is not negative.</summary>
    public long ReadInteger()
    {
        int end = position;
        long value = 0;
        while (json[end] is >= (byte)'0' and <= (byte)'9')
        {
            value = unchecked((value * 10) + json[end++] - '0');
        }
        EndValue(end);
        return value;
    }

    public string ReadString()
    {
        int start = position + 1;
        int end = start;
        bool hasEscapes = false;
        while (json[end] != '"')
        {
            bool isEscape = json[end] == '\\';
            hasEscapes |= isEscape;
            end += isEscape ? 2 : 1;
        }
        EndValue(end + 1);
        string text = Encoding.UTF8.GetString(json, start, end - start);
        // The escapes of JSON mean the same in a regular expression.
        return hasEscapes ? Regex.Unescape(text) : text;
    }

    /// <summary>Reads a string, and allocates nothing if it equals the last one.</summary>
    public string ReadString(RepeatedString last)
    {
        int start = position;
        int length = last.Json.Length;
#if NET
        bool isRepeated = length > 0 && json.AsSpan(start).StartsWith(last.Json);
#else
        int equal = 0;
        while (equal < length && json[start + equal] == last.Json[equal])
        {
            equal++;
        }
        bool isRepeated = length > 0 && equal == length;
#endif
        if (isRepeated)
        {
            EndValue(start + length);
            return last.Text;
        }
        last.Text = ReadString();
        last.Json = new byte[position - 1 - start];
        Buffer.BlockCopy(json, start, last.Json, 0, last.Json.Length);
        return last.Text;
    }

    public JsonObject ReadObject()
    {
        var members = new JsonObject();
        for (Enter(); !TryLeave();)
        {
            members[ReadString()] = ReadValue();
        }
        return members;
    }

    public object? ReadValue() => (char)json[position] switch
    {
        '{' => ReadObject(),
        '[' => ReadArray(),
        '"' => ReadString(),
        't' or 'f' => ReadBoolean(),
        _ => TryReadNull() ? null : ReadNumber(),
    };

    private List<object?> ReadArray()
    {
        var items = new List<object?>();
        for (Enter(); !TryLeave();)
        {
            items.Add(ReadValue());
        }
        return items;
    }

    private object ReadNumber()
    {
        int start = position;
        int end = start;
        while (json[end] is not ((byte)',' or (byte)']' or (byte)'}' or 0))
        {
            end++;
        }
        EndValue(end);
        string text = Encoding.ASCII.GetString(json, start, end - start);
        if (ulong.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out ulong integer))
        {
            return unchecked((long)integer);
        }
        return double.Parse(text, CultureInfo.InvariantCulture);
    }

    private void EndValue(int end) => position = json[end] is (byte)',' or (byte)':' ? end + 1 : end;
}

/// <summary>The last value of a string that is usually the same in consecutive messages. A separator follows it.</summary>
internal sealed class RepeatedString
{
    /// <summary>The string as it was written, with its quotes.</summary>
    public byte[] Json { get; set; } = [];

    public string Text { get; set; } = "";
}
