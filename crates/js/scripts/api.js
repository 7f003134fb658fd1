// Describes the public API of a TypeScript module as a set of facts, such as `Mesh.leave(0).timeout: number`.
// A later version is compatible if it keeps every fact.

import { join } from "node:path";
import ts from "typescript";

const OPTIONS = {
  strict: true,
  target: ts.ScriptTarget.ES2022,
  module: ts.ModuleKind.Preserve,
  types: ["node"],
  typeRoots: [join(import.meta.dirname, "../node_modules/@types")],
};

/** Returns the facts about the exports of the module in `file`. `options` are the compiler's. */
export function describeApi(file, options = {}) {
  const program = ts.createProgram([file], { ...OPTIONS, ...options });
  const source = program.getSourceFile(file);
  if (!source) throw new Error(`cannot read ${file}`);
  return new Api(program, source).describe();
}

class Api {
  #program;
  #checker;
  #exports;
  #facts = new Set();
  /** The names of exported types. Other facts refer to them by name. */
  #names = new Map();
  /** The types that are being described, to end recursion. */
  #ancestors = new Set();

  constructor(program, source) {
    this.#program = program;
    this.#checker = program.getTypeChecker();
    this.#exports = this.#checker.getExportsOfModule(this.#checker.getSymbolAtLocation(source));
  }

  describe() {
    for (const exported of this.#exports) {
      const symbol = this.#resolve(exported);
      if (symbol.flags & (ts.SymbolFlags.Class | ts.SymbolFlags.Interface)) {
        this.#names.set(symbol, exported.name);
      }
    }
    for (const exported of this.#exports) {
      const symbol = this.#resolve(exported);
      const isTypeOnly = exported.declarations.some(ts.isTypeOnlyImportOrExportDeclaration);
      if (symbol.flags & ts.SymbolFlags.Value && !isTypeOnly) {
        const value = this.#checker.getTypeOfSymbol(symbol);
        if (this.#names.has(symbol)) this.#addMembers(`typeof ${exported.name}`, value);
        else this.#addType(`typeof ${exported.name}`, value);
      }
      const type = this.#checker.getDeclaredTypeOfSymbol(symbol);
      if (this.#names.has(symbol)) this.#addMembers(exported.name, type);
      else if (symbol.flags & ts.SymbolFlags.Type) this.#addType(exported.name, type);
    }
    return this.#facts;
  }

  #resolve(symbol) {
    return symbol.flags & ts.SymbolFlags.Alias ? this.#checker.getAliasedSymbol(symbol) : symbol;
  }

  #addType(path, type) {
    if (type.isUnionOrIntersection()) {
      for (const part of type.types) this.#addType(path, part);
    } else if (!(type.flags & ts.TypeFlags.Object)) {
      this.#facts.add(`${path}: ${this.#checker.typeToString(type)}`);
    } else if (this.#names.has(type.symbol) || this.#isForeign(type)) {
      this.#facts.add(`${path}: ${this.#names.get(type.symbol) ?? type.symbol?.name ?? "tuple"}`);
      for (const [index, argument] of (type.typeArguments ?? []).entries()) {
        if (!argument.isThisType) this.#addType(`${path}<${index}>`, argument);
      }
    } else if (!this.#ancestors.has(type)) {
      this.#addMembers(path, type);
    }
  }

  /** Returns whether a type is built in, or of Node.js. */
  #isForeign(type) {
    const file = type.symbol?.declarations?.[0].getSourceFile();
    return !file || this.#program.isSourceFileDefaultLibrary(file) || file.isDeclarationFile;
  }

  #addMembers(path, type) {
    this.#ancestors.add(type);
    this.#facts.add(path);
    for (const property of type.getProperties()) {
      if (!property.declarations?.every(isPublic)) continue;
      const name = this.#checker.symbolToString(property);
      this.#addType(`${path}.${name}`, this.#checker.getTypeOfSymbol(property));
    }
    for (const signature of type.getCallSignatures()) this.#addSignature(path, signature);
    for (const signature of type.getConstructSignatures()) {
      this.#addSignature(`new ${path}`, signature);
    }
    const indexed = type.getStringIndexType();
    if (indexed) this.#addType(`${path}[string]`, indexed);
    this.#ancestors.delete(type);
  }

  #addSignature(path, signature) {
    if (signature.declaration && !isPublic(signature.declaration)) return;
    for (let count = signature.minArgumentCount; count <= signature.parameters.length; count++) {
      this.#facts.add(`${path} takes ${count} arguments`);
    }
    for (const [index, parameter] of signature.parameters.entries()) {
      this.#addType(`${path}(${index})`, this.#checker.getTypeOfSymbol(parameter));
    }
    this.#addType(`${path}()`, signature.getReturnType());
  }
}

function isPublic(declaration) {
  const isPrivate = declaration.name && ts.isPrivateIdentifier(declaration.name);
  const isInternal = ts.getJSDocTags(declaration).some((tag) => tag.tagName.text === "internal");
  return !isPrivate && !isInternal;
}
